package recording

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/sim/dns"
)

// Hubble reports packets, not connections: each in both directions, at several points of the datapath, and on both
// nodes. A packet may be FORWARDED on the client's node and DROPPED on the server's. So all flows between two sockets
// are collected first. The field names are those of api/v1/flow/flow.proto in Cilium.

type flow struct {
	Time    time.Time
	Verdict string
	IP      struct {
		Source, Destination string
		Translated          string `json:"source_xlated"`
	}
	L4 struct {
		TCP, UDP, SCTP *transport
		ICMPv4, ICMPv6 *struct{ Type int }
	}
	Source, Destination endpoint
	Type                string
	Node                string             `json:"node_name"`
	Event               struct{ Type int } `json:"event_type"`
	IsReply             *bool              `json:"is_reply"`
	Reply               bool
	SourceService       service     `json:"source_service"`
	DestinationService  service     `json:"destination_service"`
	SourceNames         []string    `json:"source_names"`
	DestinationNames    []string    `json:"destination_names"`
	Point               string      `json:"trace_observation_point"`
	Translation         string      `json:"sock_xlate_point"`
	Socket              json.Number `json:"socket_cookie"`
}

type transport struct {
	Source      uint16 `json:"source_port"`
	Destination uint16 `json:"destination_port"`
	Flags       struct{ SYN, ACK bool }
}

type service struct{ Namespace, Name string }

func (s service) String() string { return strings.TrimPrefix(s.Namespace+"/"+s.Name, "/") }

// policyVerdict is the event type of Cilium's policy verdict notification. Cilium sends that event for the first packet
// of a connection.
const policyVerdict = 5

// maxConversations limits how many connections are read from Hubble's output, to bound the memory use. A recording with
// more is an error.
const maxConversations = 1_000_000

// socket is the address, port and protocol of one end of a connection. The port is 0 for ICMP.
type socket struct {
	at       netip.AddrPort
	protocol string
}

// side accumulates what Hubble's flows show about one end of a connection.
type side struct {
	endpoint
	at      netip.AddrPort
	service string
	// names lists the domain names that the other end resolved to this address.
	names []string
	// clientCertainty is the strongest evidence that this end opened the connection.
	clientCertainty certainty
	// sent is set if one of its packets was forwarded, arrived if one was delivered, and dropped if one was dropped.
	sent, arrived, dropped bool
	// translated is set if the source of one of its packets was rewritten.
	translated bool
}

// certainty is the strength of the evidence that one end of a connection is the client. A higher value is stronger.
type certainty int

const (
	byNotReplyFlag certainty = iota + 1 // Cilium also sets is_reply to false where it does not know
	byConntrack
	byHandshake
)

// conversation aggregates all Hubble flows between two sockets, in both directions. sides[0] is the socket with the
// lower address and port.
type conversation struct {
	sides       [2]side
	protocol    string
	audited     bool
	first, last time.Time
}

// servicePort is the Service and the port that a client connected to.
type servicePort struct {
	service string
	port    uint16
}

// translation is the key for looking up which Service a client used, when Cilium's socket-level load balancing has
// replaced the Service's address. It consists of the client's address and the Service endpoint that Cilium chose.
type translation struct {
	client   netip.Addr
	endpoint socket
}

// hubbleState accumulates Hubble's flows until joinFlows turns them into connections.
type hubbleState struct {
	conversations map[[2]socket]*conversation
	order         []*conversation
	// With socket-level load balancing, one event of a socket names the Service, and the next one names the endpoint.
	// pending holds the first event, by node and socket cookie.
	pending      map[[2]string]servicePort
	translations map[translation]servicePort
	pods         map[[2]string]endpoint // the fullest description, by namespace and name
	skipped      int
}

// readHubbleResponse reads a line of hubble observe -o jsonpb, or of Cilium's export file.
func (r *parser) readHubbleResponse(data []byte) error {
	var line struct {
		Flow *flow
		Node string `json:"node_name"`
		Lost struct {
			Count json.Number `json:"num_events_lost"`
		} `json:"lost_events"`
		Status struct {
			Change string   `json:"state_change"`
			Nodes  []string `json:"node_names"`
		} `json:"node_status"`
	}
	if err := json.Unmarshal(data, &line); err != nil {
		return err
	}
	if lost, _ := line.Lost.Count.Int64(); lost > 0 {
		r.node(nodeName(line.Node)).Lost += uint64(lost)
	}
	if change := line.Status.Change; change == "NODE_UNAVAILABLE" || change == "NODE_ERROR" {
		for _, name := range line.Status.Nodes {
			r.node(nodeName(name)).Unread = "Hubble reports " + change
		}
	}
	if line.Flow == nil {
		return nil
	}
	line.Flow.Node = cmp.Or(line.Flow.Node, line.Node)
	return r.addFlow(line.Flow)
}

// readBareFlow reads a line that is a Hubble flow without an enclosing response object. Older versions of hubble
// observe -o json print such lines.
func (r *parser) readBareFlow(data []byte) error {
	var f flow
	if err := json.Unmarshal(data, &f); err != nil {
		return err
	}
	return r.addFlow(&f)
}

// nodeName removes the "cluster/" prefix that Cilium adds to node names. It returns "unknown" for an empty name.
func nodeName(name string) string {
	return cmp.Or(name[strings.LastIndexByte(name, '/')+1:], "unknown")
}

var hubbleVerdicts = []string{"FORWARDED", "DROPPED", "ERROR", "AUDIT", "REDIRECTED", "TRACED", "TRANSLATED",
	"VERDICT_UNKNOWN", ""}

func (r *parser) addFlow(f *flow) error {
	h := &r.hubble
	if h.conversations == nil {
		h.conversations = map[[2]socket]*conversation{}
		h.pods = map[[2]string]endpoint{}
		h.pending = map[[2]string]servicePort{}
		h.translations = map[translation]servicePort{}
	}
	switch {
	case !slices.Contains(hubbleVerdicts, f.Verdict):
		return fmt.Errorf("verdict: found %.40q, allowed: a verdict of Hubble, such as FORWARDED", f.Verdict)
	case f.Time.IsZero():
		return errors.New("time: is required")
	}
	r.markRecording(nodeName(f.Node), f.Time)
	protocol, ports, known := f.transport()
	if !known || (f.IP.Source == "" && f.Type == "SOCK") {
		h.skipped++
		return nil
	}
	from, err := netip.ParseAddr(f.IP.Source)
	to, otherErr := netip.ParseAddr(f.IP.Destination)
	if err != nil || otherErr != nil {
		return fmt.Errorf("IP: found the source %.60q and the destination %.60q, allowed: two addresses", f.IP.Source,
			f.IP.Destination)
	}
	source := socket{netip.AddrPortFrom(from.Unmap().WithZone(""), ports.Source), protocol}
	destination := socket{netip.AddrPortFrom(to.Unmap().WithZone(""), ports.Destination), protocol}
	for _, e := range []endpoint{f.Source, f.Destination} {
		if err := h.rememberPod(e); err != nil {
			return err
		}
	}
	if f.Type == "SOCK" {
		h.addTranslation(f, source, destination)
	} else {
		h.addPacket(f, ports, source, destination)
	}
	if len(h.order) > maxConversations {
		return fmt.Errorf("found more than %d connections, allowed: %[1]d; test a shorter recording", maxConversations)
	}
	return nil
}

// transport returns the protocol of the flow, and its ports and TCP flags. known is false if the flow belongs to no
// connection: its protocol is unknown, its destination port is 0, or it is an ICMP message other than an echo request
// or reply. An echo request is returned with the TCP flag SYN, and an echo reply with SYN and ACK.
func (f *flow) transport() (protocol string, ports transport, known bool) {
	echo := func(protocol string, kind, request, reply int) (string, transport, bool) {
		ports.Flags.SYN = true
		ports.Flags.ACK = kind == reply
		return protocol, ports, kind == request || kind == reply
	}
	switch l4 := f.L4; {
	case l4.TCP != nil:
		return "TCP", *l4.TCP, l4.TCP.Destination != 0
	case l4.UDP != nil:
		return "UDP", *l4.UDP, l4.UDP.Destination != 0
	case l4.SCTP != nil:
		return "SCTP", *l4.SCTP, l4.SCTP.Destination != 0
	case l4.ICMPv4 != nil:
		return echo("ICMP", l4.ICMPv4.Type, 8, 0)
	case l4.ICMPv6 != nil:
		return echo("ICMPv6", l4.ICMPv6.Type, 128, 129)
	}
	return "", ports, false
}

func (h *hubbleState) addTranslation(f *flow, source, destination socket) {
	key := [2]string{f.Node, string(f.Socket)}
	switch f.Translation {
	case "SOCK_XLATE_POINT_PRE_DIRECTION_FWD":
		h.pending[key] = servicePort{f.DestinationService.String(), destination.at.Port()}
	case "SOCK_XLATE_POINT_POST_DIRECTION_FWD":
		if d := h.pending[key]; d.service != "" {
			h.translations[translation{source.at.Addr(), destination}] = d
		}
		delete(h.pending, key)
	}
}

func (h *hubbleState) addPacket(f *flow, ports transport, source, destination socket) {
	key := [2]socket{source, destination}
	from := 0
	if source.at.Compare(destination.at) > 0 {
		key = [2]socket{destination, source}
		from = 1
	}
	c := h.conversations[key]
	if c == nil {
		c = &conversation{protocol: source.protocol, first: f.Time, last: f.Time}
		h.conversations[key], h.order = c, append(h.order, c)
	}
	if f.Time.Before(c.first) {
		c.first = f.Time
	} else if f.Time.After(c.last) {
		c.last = f.Time
	}
	sender := &c.sides[from]
	receiver := &c.sides[1-from]
	sender.update(source.at, f.Source, f.SourceService, f.SourceNames)
	sender.translated = sender.translated || f.IP.Translated != ""
	receiver.update(destination.at, f.Destination, f.DestinationService, f.DestinationNames)
	switch {
	case ports.Flags.SYN && ports.Flags.ACK:
		receiver.clientCertainty = byHandshake
	case ports.Flags.SYN:
		sender.clientCertainty = byHandshake
	case f.Reply || (f.IsReply != nil && *f.IsReply):
		receiver.clientCertainty = max(receiver.clientCertainty, byConntrack)
	case f.Event.Type == policyVerdict && f.Verdict != "DROPPED":
		sender.clientCertainty = max(sender.clientCertainty, byConntrack)
	case f.IsReply != nil && f.Verdict != "DROPPED":
		sender.clientCertainty = max(sender.clientCertainty, byNotReplyFlag)
	}
	switch {
	case f.Verdict == "DROPPED" && f.Type != "L7": // a proxy that refuses a request has accepted the connection
		sender.dropped = true
	case f.Verdict == "ERROR":
	default:
		sender.sent = true
		established := ports.Flags.ACK && !ports.Flags.SYN
		sender.arrived = sender.arrived || established || f.Point == "TO_ENDPOINT" || f.Type == "L7"
		c.audited = c.audited || f.Verdict == "AUDIT"
	}
}

func (s *side) update(at netip.AddrPort, e endpoint, svc service, names []string) {
	s.at, s.service = at, cmp.Or(s.service, svc.String())
	if len(names) > len(s.names) {
		s.names = names
	}
	if e.rank() > s.rank() {
		s.endpoint = e
	}
}

// ends returns the client and the server of the conversation. If the flows do not show which end is the client, the end
// with the lower port is taken as the server.
func (c *conversation) ends() (client, server *side) {
	a := &c.sides[0]
	b := &c.sides[1]
	if cmp.Or(cmp.Compare(a.clientCertainty, b.clientCertainty), cmp.Compare(a.at.Port(), b.at.Port())) < 0 {
		return b, a
	}
	return a, b
}

func (c *conversation) verdict() flowrecord.Verdict {
	switch client, server := c.ends(); {
	case !server.sent && !client.arrived && (client.dropped || !client.sent):
		return flowrecord.Dropped
	case c.audited:
		return flowrecord.Audited
	}
	return flowrecord.Allowed
}

// joinFlows converts the Hubble flows that have been read into connections, and appends these to r.Connections. It
// skips Cilium's health checks. If an outside server has several domain names, the connection gets the first name, and
// a copy for each other name is appended to r.OtherNames.
func (r *parser) joinFlows() {
	h := &r.hubble
	if h.skipped > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("Hubble's flows that belong to no connection: %d", h.skipped))
	}
	r.reportMissingNodes()
	h.dropReplyOnly()
	serviceConversation := h.pairWithServices()
	for _, c := range h.order {
		client, server := c.ends()
		isService := c.isToService()
		countedAtEndpoint := isService && serviceConversation[c] != c
		isHealthCheck := client.hasReservedLabel("health") || server.hasReservedLabel("health")
		if countedAtEndpoint || isHealthCheck {
			continue
		}
		count := flowrecord.Count{Count: 1, First: c.first, Last: c.last, Edge: flowrecord.Edge{Client: r.end(client),
			Server: r.end(server), Protocol: c.protocol, Port: server.at.Port(), Verdict: c.verdict()}}
		d := h.translations[translation{client.at.Addr(), socket{server.at, c.protocol}}]
		if serviceConversation[c] != nil {
			_, service := serviceConversation[c].ends()
			d = servicePort{service.service, service.at.Port()}
		}
		count.Service = d.service
		count.ServicePort = d.port
		if isService {
			count.Server = flowrecord.End{}
			count.Port = 0
		} else if port := server.at.Port(); server.hasReservedLabel("kube-apiserver") && (port == 443 || port == 6443) {
			count.Service = flowrecord.APIService
		}
		if count.Service == flowrecord.APIService && !isService {
			r.APIServer = append(r.APIServer, server.at)
		}
		count.Local = client.hasReservedLabel("host") && server.ID != 0 && client.rank() == rankOwnHost
		r.HidesServices = true
		if len(server.names) == 0 || count.Service != "" || count.Server.IsPod() || count.Server.IsNode() {
			r.Connections = append(r.Connections, count)
			continue
		}
		count.Server.Name = dns.Key(server.names[0])
		r.Connections = append(r.Connections, count)
		for _, name := range server.names[1:] {
			count.Server.Name = dns.Key(name)
			r.OtherNames = append(r.OtherNames, count)
		}
	}
}

// dropReplyOnly removes from h.order the apparent connections that consist only of the replies of another connection.
// They arise because Hubble shows a reply through a Service with the backend's address but the Service's port. No
// request went to that address and port, so the replies look like a separate connection.
func (h *hubbleState) dropReplyOnly() {
	type request struct {
		client socket
		server netip.Addr
	}
	requested := map[request]bool{}
	for _, c := range h.order {
		if client, server := c.ends(); c.verdict() != flowrecord.Dropped && client.sent {
			requested[request{socket{client.at, c.protocol}, server.at.Addr()}] = true
		}
	}
	h.order = slices.DeleteFunc(h.order, func(c *conversation) bool {
		client, server := c.ends()
		// One UDP socket may well talk to two ports of a server.
		return !client.sent && !client.dropped && (server.translated || c.protocol == "TCP") &&
			requested[request{socket{client.at, c.protocol}, server.at.Addr()}]
	})
}

func (c *conversation) isToService() bool {
	_, server := c.ends()
	return server.service != "" && server.namespace() == ""
}

// pairWithServices matches the two halves of each connection through a Service. Without socket-level load balancing,
// Hubble shows such a connection as two conversations (sets of flows between two sockets). One goes to the Service's
// address, and the other to the endpoint's address. They are paired if they have the same client socket and start
// within a second of each other.
//
// In the returned map:
//
//   - The endpoint's half of a pair maps to the Service's half.
//   - The Service's half of a pair maps to nil.
//   - A conversation with a Service's address that has no other half maps to itself.
func (h *hubbleState) pairWithServices() map[*conversation]*conversation {
	serviceConversation := map[*conversation]*conversation{}
	open := map[socket][]*conversation{}
	for _, c := range h.order {
		if client, _ := c.ends(); c.isToService() {
			from := socket{client.at, c.protocol}
			serviceConversation[c], open[from] = c, append(open[from], c)
		}
	}
	for _, c := range h.order {
		client, _ := c.ends()
		for _, s := range open[socket{client.at, c.protocol}] {
			bothUnpaired := serviceConversation[c] == nil && serviceConversation[s] == s
			if bothUnpaired && c.first.Sub(s.first).Abs() <= time.Second {
				serviceConversation[c] = s
				serviceConversation[s] = nil
			}
		}
	}
	return serviceConversation
}

// reportMissingNodes adds an entry to r.Gaps if Hubble's flows seem to lack a node. That is the case if the packets of
// some Pod were reported only by nodes other than the Pod's own. The flows reveal this, because Hubble sets an
// endpoint's ID only on the Pod's own node.
func (r *parser) reportMissingNodes() {
	seenOnOwnNode := map[string]bool{}
	hasIDs := false
	for _, c := range r.hubble.order {
		for _, s := range c.sides {
			hasIDs = hasIDs || s.ID != 0
			if name := s.namespace() + "/" + s.Pod; s.Pod != "" && s.hasLabels() && s.sent {
				seenOnOwnNode[name] = seenOnOwnNode[name] || s.ID != 0
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(seenOnOwnNode)) {
		if hasIDs && !seenOnOwnNode[name] {
			r.Gaps = append(r.Gaps, "it has no flow from the node of "+name+"; record through Hubble Relay")
			return
		}
	}
}
