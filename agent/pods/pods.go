// Package pods wires containers: CNI requests become sandboxes, sandboxes become a link, a port and
// flows, and a request is answered when that is realised.
package pods

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/pools"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
)

// external_ids of a sandbox's port: what a sandbox is rebuilt from after a restart.
const (
	idType      = "towtank-type"
	idContainer = "towtank-container-id"
	idIfname    = "towtank-ifname"
	idPod       = "towtank-pod"
	idNamespace = "towtank-namespace"
	idMAC       = "towtank-mac"
	idIPs       = "towtank-ips"
	idRoutes    = "towtank-routes"
	idUplink    = "towtank-uplink"
	idMTU       = "towtank-mtu"
	idNetwork   = "towtank-network"
	idNetns     = "towtank-netns"
	idAge       = "towtank-age"
	idChained   = "towtank-chained" // the next hops of an interface that another plugin made, noHops if there are none
	typeSandbox = "sandbox"
	idDevice    = "towtank-device" // its name on the node
	noHops      = "none"
	idPooled    = "towtank-ippool" // yes: the addresses are from IPPools
	idGateways  = "towtank-gateways"
)

// Pods is the concern.
type Pods struct {
	env *tables.Env
	// noSwitchSince is when noSwitch was set.
	noSwitchSince time.Time
	// calls are the CNI calls of an attachment, in order; only the first one runs.
	calls map[boundary.Attachment][]*call
	// leaving are sandboxes that were taken out and still have objects.
	leaving  map[string]*tables.Sandbox
	resting  map[string]bool      // sandboxes that had addresses of IPPools and went a short time ago, see rest
	rested   bool                 // those that went before the start are among them
	late     map[string]*lateness // by unit
	toldLate map[string]bool      // Pods of which an Event says that they are not connected
	heard    bool                 // what decides Pods' source addresses was heard at the last event
	lastAge  int64
	early    []*early // GCs before what is on the node was read
	lastCall int
	noSwitch bool // there is no connection to Open vSwitch
	freeing  pools.Freeing
	// poolsDirty is set if an IPPool, or what containers there are, changed since that was looked at.
	poolsDirty bool
	tidied     bool // sandboxes of Pods that went while the agent was away were looked for
}

// New returns the concern.
func New(env *tables.Env) *Pods {
	p := &Pods{env: env, calls: map[boundary.Attachment][]*call{}, leaving: map[string]*tables.Sandbox{},
		resting: map[string]bool{},
		late:    map[string]*lateness{}, toldLate: map[string]bool{}}
	p.freeing = pools.Freeing{Cluster: env.Cluster, Clock: env.Clock, Log: env.Log, Again: func() {
		p.poolsDirty = true
		env.Wake()
	}}
	return p
}

func (p *Pods) Kinds() []string { return []string{"sandbox"} }

// Ready implements tables.Concern. Pods need not be synced to wire one: what it needs of its Pod, its
// ADD waits for.
func (p *Pods) Ready(string) bool {
	return p.env.AllSynced(boundary.KindPod, tables.FactPorts, tables.FactLinks)
}

// Restore implements tables.Concern: sandboxes are rebuilt from the ports. A port whose link is gone
// (the node was booted) belongs to no sandbox any more.
func (p *Pods) Restore(dump []datapath.Object) {
	links := map[string]host.Link{}
	flows := map[uint64][]datapath.Object{}
	for _, o := range dump {
		switch t := o.(type) {
		case host.Link:
			links[t.Name] = t
		case *openflow.Flow:
			if t.Cookie()>>56 == pipeline.CookieSandbox {
				flows[t.Cookie()] = append(flows[t.Cookie()], t)
			}
		}
	}
	for _, o := range dump {
		port, ok := o.(*ovsdb.Port)
		if !ok {
			continue
		}
		if s := p.ofAntrea(port); s != nil {
			p.env.PutSandbox(s)
			p.env.Store.Set(s.Unit(), precedence(s), []datapath.Object{port})
			p.changed(s)
			continue
		}
		if port.ExternalID(idType) != typeSandbox {
			continue
		}
		s := sandboxOf(port)
		if s == nil {
			continue
		}
		there := append(flows[pipeline.Cookie(pipeline.CookieSandbox, s.Unit())], port)
		if link, ok := links[port.Name()]; ok {
			there = append(there, link)
		} else if !p.lostAlias(s) {
			continue
		}
		if s.First() && !s.Chained && len(s.NextHops) == 0 { // earlier versions did not write them
			s.NextHops = p.gateways(s)
		}
		p.lastAge = max(p.lastAge, s.Age)
		p.env.PutSandbox(s)
		// What is there is the sandbox's from the start: if its DEL comes before it is rendered, that is
		// what has to go.
		p.env.Store.Set(s.Unit(), precedence(s), there)
		p.changed(s)
	}
}

// lostAlias reports whether the link of a sandbox is there although the dump lacks it: a device that somebody else made
// is ours by its alias alone. A virtual function that is back on the node has no container any more.
func (p *Pods) lostAlias(s *tables.Sandbox) bool {
	return p.env.Links[s.HostIf].Present && (s.Chained || s.Device != "") && !p.env.Links[s.Device].Present
}

// precedence says that of two sandboxes with one address the newer one is the Pod.
func precedence(s *tables.Sandbox) datapath.Precedence { return datapath.Precedence{Age: -s.Age} }

// sandboxOf reads a sandbox from its port; nil if the port's external_ids are not whole.
func sandboxOf(port *ovsdb.Port) *tables.Sandbox {
	s := &tables.Sandbox{
		Attachment:   boundary.Attachment{ContainerID: port.ExternalID(idContainer), Ifname: port.ExternalID(idIfname)},
		PodNamespace: port.ExternalID(idNamespace), PodName: port.ExternalID(idPod),
		Network: port.ExternalID(idNetwork), Netns: port.ExternalID(idNetns), HostIf: port.Name(),
		Device: port.ExternalID(idDevice),
		MAC:    port.ExternalID(idMAC), Pooled: port.ExternalID(idPooled) != "",
	}
	if _, err := openflow.ParseMAC(s.MAC); err != nil || s.ContainerID == "" || s.Ifname == "" {
		return nil
	}
	for _, t := range strings.Fields(port.ExternalID(idIPs)) {
		ip, err := netip.ParsePrefix(t)
		if err != nil {
			return nil
		}
		s.IPs = append(s.IPs, ip)
	}
	for _, t := range strings.Fields(port.ExternalID(idRoutes)) {
		r, err := boundary.ParseRoute(t)
		if err != nil {
			return nil
		}
		s.Routes = append(s.Routes, r)
	}
	hops := port.ExternalID(idChained)
	if s.Chained = hops != ""; hops == noHops {
		hops = ""
	}
	for _, t := range strings.Fields(cmp.Or(hops, port.ExternalID(idGateways))) {
		hop, err := netip.ParseAddr(t)
		if err != nil {
			return nil
		}
		s.NextHops = append(s.NextHops, hop)
	}
	for _, c := range port.ExternalID(idAge) {
		if c < '0' || c > '9' {
			return nil
		}
		s.Age = s.Age*10 + int64(c-'0')
	}
	if s.Wire.VLAN = port.Tag(); s.Wire.VLAN == noVLAN {
		s.Wire.VLAN = 0
	}
	s.Wire.Uplink = port.ExternalID(idUplink)
	if t := port.ExternalID(idMTU); t != "" {
		var err error
		if s.Wire.MTU, err = strconv.Atoi(t); err != nil {
			return nil
		}
	}
	return s
}

// sandboxes returns every interface, sorted by unit.
func (p *Pods) sandboxes() []*tables.Sandbox {
	return slices.SortedFunc(maps.Values(p.env.Sandboxes), func(a, b *tables.Sandbox) int {
		return strings.Compare(a.Unit(), b.Unit())
	})
}

// changed has all rendered that an interface is part of.
func (p *Pods) changed(s *tables.Sandbox) {
	p.env.Dirty(s.Unit())
	if s.First() {
		p.env.Dirty("podegress/" + s.PodKey())
		return
	}
	for _, o := range p.onSegment(s.Wire) {
		p.env.Dirty(o.Unit())
	}
}

func (p *Pods) Handle(ev any, _ runtime.Object) {
	switch e := ev.(type) {
	case datapath.PortEvent:
		for _, u := range p.unitsOfPort(e.Name) {
			p.changed(p.env.Sandboxes[u])
		}
		if e.Name == p.env.Cfg.ToHost.Name || e.Name == p.env.Cfg.ToNodes.Name {
			p.all()
		}
	case datapath.DisconnectEvent:
		if !p.noSwitch {
			p.noSwitchSince = p.env.Clock.Now()
		}
		p.noSwitch = !e.Connected
	case boundary.SyncedEvent:
		p.all()
		p.poolsDirty = true
	case boundary.ObjectEvent:
		p.poolsDirty = p.poolsDirty || e.Kind == boundary.KindIPPool
		if e.Kind == boundary.KindPod && e.Object == nil {
			delete(p.toldLate, e.Key)
		}
	}
	if heard := p.sourceKnown(); heard != p.heard {
		p.heard = heard
		p.all() // they need no guard any more
	}
}

// Advance moves the CNI calls on, at the end of every turn.
func (p *Pods) Advance() {
	p.tidy()
	p.advanceAll()
	p.giveBack()
}

func (p *Pods) unitsOfPort(name string) []string {
	var units []string
	for u, s := range p.env.Sandboxes {
		if s.HostIf == name || s.Wire.Uplink == name {
			units = append(units, u)
		}
	}
	slices.Sort(units)
	return units
}

func (p *Pods) all() {
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for u := range p.env.Sandboxes {
		p.env.Dirty(u)
	}
}

// tidy runs once, when the Pods of the node are known: sandboxes whose Pod is gone are taken out, and
// addresses that nobody has are freed. What a Pod's status says is kept too: its ADD may have been
// answered by a process that was killed before the port was written.
func (p *Pods) tidy() {
	if p.tidied || !p.Ready("") || !p.env.Restored() {
		return
	}
	p.tidied = true
	keep := []boundary.Attachment{}
	for _, s := range p.sandboxes() {
		if s.PodName != "" && p.env.Pods[s.PodKey()] == nil {
			p.takeOutIfGone(s)
		}
		keep = append(keep, s.Attachment)
	}
	for a := range p.calls {
		keep = append(keep, a)
	}
	slices.SortFunc(keep, func(a, b boundary.Attachment) int {
		return strings.Compare(tables.SandboxUnit(a), tables.SandboxUnit(b))
	})
	p.env.IPAM.GC(keep, p.statusIPs(), p.logError("Freeing unused addresses failed", ""))
}

// takeOutIfGone takes a sandbox out if its Pod is not on this node as the API server knows it now. The first list of
// Pods may be old: an API server that does not hear the others answers it, too. While none answers, the sandbox stays.
func (p *Pods) takeOutIfGone(s *tables.Sandbox) {
	p.env.Cluster.Get(boundary.KindPod, s.PodNamespace, s.PodName, func(o runtime.Object, err error) {
		pod, _ := o.(*corev1.Pod)
		switch {
		case p.env.Sandboxes[s.Unit()] != s: // its DEL came
		case err == nil && pod != nil && pod.Spec.NodeName == p.env.Cfg.NodeName:
		case err == nil || apierrors.IsNotFound(err):
			p.takeOut(s)
			p.env.Wake()
		default:
			p.env.Clock.AfterFunc(podLimit, boundary.Background, func() { p.takeOutIfGone(s) })
		}
	})
}

func (p *Pods) logError(msg, unit string) func(error) {
	return func(err error) {
		if err != nil {
			p.env.Log.Error(err, msg, "unit", unit)
		}
	}
}

// statusIPs returns the addresses in the status of Pods that still run.
func (p *Pods) statusIPs() []netip.Addr {
	var ips []netip.Addr
	//determinism:ignore addresses are only read
	for _, pod := range p.env.Pods {
		if pod.Spec.HostNetwork || pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed {
			continue
		}
		for _, i := range pod.Status.PodIPs {
			if ip, err := boundary.ParseAddr(i.IP); err == nil {
				ips = append(ips, ip)
			}
		}
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

// release has IPAM take back the addresses of a sandbox that is gone, unless the runtime calls for it again.
func (p *Pods) release(s *tables.Sandbox) {
	if len(p.calls[s.Attachment]) == 0 && p.env.Sandboxes[s.Unit()] == nil {
		p.env.IPAM.Del(s.Attachment, p.logError("Freeing the address of a Pod that is gone failed", s.Unit()))
	}
}

// takeOut makes a sandbox want nothing.
func (p *Pods) takeOut(s *tables.Sandbox) {
	p.leaving[s.Unit()] = s
	p.env.DropSandbox(s.Unit())
	p.changed(s)
	p.notLate(s.Unit())
}

// Provide begins or ends the watch over a sandbox whose port may be late.
func (p *Pods) Provide(unit string) {
	s := p.env.Sandboxes[unit]
	switch {
	case s == nil:
	case p.env.OFPort(s.HostIf) != 0 && pipeline.Ready(p.env.Tables):
		p.arrived(unit)
	default:
		p.mayBeLate(unit)
	}
}

func (p *Pods) Render(unit string) tables.Rendering {
	s := p.env.Sandboxes[unit]
	if s == nil {
		return tables.Rendering{}
	}
	l := &pipeline.List{}
	mac, err := openflow.ParseMAC(s.MAC)
	if err != nil {
		return tables.Rendering{Err: err}
	}
	p.link(l, s, host.MAC(mac))
	p.port(l, s)
	n := pipeline.Of(p.env.Tables)
	switch of := p.env.OFPort(s.HostIf); {
	case of == 0 || !n.Ready():
	case !s.First():
		p.uplink(l, s)
		if p.uplinkReady(s) {
			n.Interface(l, unit, of, mac, p.segment(s.Wire))
		}
	default:
		n.Sandbox(l, unit, of, mac, s.IPs, s.Chained, s.Pooled)
		if hops := p.otherHops(s); s.Chained || len(hops) > 0 {
			n.StandIn(l, unit, of, mac, s.IPs, hops)
		}
		p.guard(l, s, mac)
	}
	return l.Rendering(precedence(s))
}

func (p *Pods) link(l *pipeline.List, s *tables.Sandbox, mac host.MAC) {
	var inside string
	if s.Netns != "" {
		peer, err := p.peer(s, mac)
		if err != nil {
			pipeline.Add(l, host.Link{}, err)
			return
		}
		inside = peer.String()
	}
	kind := host.LinkVeth
	if s.Chained || s.Device != "" {
		kind = host.LinkDevice
	}
	link, err := host.NewLink(host.Link{
		Name: s.HostIf, Type: kind, MTU: p.mtu(s), Alias: host.AliasPrefix + s.ContainerID + "/" + s.Ifname,
		Guard: p.env.Features.Datapath != "system", Peer: inside,
	})
	pipeline.Add(l, link, err)
}

// peer is the container's side of an interface.
func (p *Pods) peer(s *tables.Sandbox, mac host.MAC) (host.Peer, error) {
	var routes []host.PeerRoute
	for _, r := range s.Routes {
		routes = append(routes, host.PeerRoute(r))
	}
	return host.NewPeer(host.Peer{
		Device: s.Device, Netns: s.Netns, Name: s.Ifname, MAC: mac, MTU: p.mtu(s), Addresses: s.IPs, Gateways: s.Gateways(),
		Routes: routes, TxOffload: p.env.Features.Datapath == "system",
		Alone: slices.DeleteFunc(slices.Clone(s.IPs), func(ip netip.Prefix) bool {
			return !s.First() || !p.env.Cfg.StandsAlone(ip)
		}),
	})
}

// gateways returns the node's gateways of the families that an interface has.
func (p *Pods) gateways(s *tables.Sandbox) []netip.Addr {
	var out []netip.Addr
	for _, ip := range s.IPs {
		if gw, ok := p.env.Cfg.Gateway(ip.Addr().Is6()); ok {
			out = append(out, gw)
		}
	}
	return out
}

// otherHops returns the next hops of an interface other than the node's gateways. If the Node has got other Pod CIDRs,
// the gateway was another one when the Pod was made.
func (p *Pods) otherHops(s *tables.Sandbox) []netip.Addr {
	hops := slices.Clone(s.NextHops)
	for _, r := range s.Routes {
		if r.Via.IsValid() && !slices.Contains(hops, r.Via) {
			hops = append(hops, r.Via)
		}
	}
	return slices.DeleteFunc(hops, func(hop netip.Addr) bool {
		own, _ := p.env.Cfg.Gateway(hop.Is6())
		return hop == own
	})
}

func (p *Pods) port(l *pipeline.List, s *tables.Sandbox) {
	ids := map[string]string{
		idType: typeSandbox, idContainer: s.ContainerID, idIfname: s.Ifname, idPod: s.PodName,
		idNamespace: s.PodNamespace,
		idMAC:       s.MAC, idIPs: texts(s.IPs), idNetns: s.Netns, idAge: decimal(s.Age),
	}
	if s.Network != "" { // earlier versions did not know it
		ids[idNetwork] = s.Network
	}
	if s.Device != "" {
		ids[idDevice] = s.Device
	}
	if s.Pooled {
		ids[idPooled] = "yes"
	}
	if len(s.Routes) > 0 {
		ids[idRoutes] = texts(s.Routes)
	}
	if s.Chained {
		ids[idChained] = cmp.Or(texts(s.NextHops), noHops)
	} else if len(s.NextHops) > 0 {
		ids[idGateways] = texts(s.NextHops)
	}
	spec := ovsdb.PortSpec{Name: s.HostIf, ExternalIDs: ids}
	if !s.First() {
		spec.Tag = cmp.Or(s.Wire.VLAN, noVLAN)
		if s.Wire.Uplink != "" {
			ids[idUplink] = s.Wire.Uplink
		}
		if s.Wire.MTU != 0 {
			ids[idMTU] = strconv.Itoa(s.Wire.MTU)
		}
	}
	port, err := ovsdb.NewPort(spec)
	pipeline.Add(l, port, err)
}

func texts[T fmt.Stringer](list []T) string {
	out := make([]string, len(list))
	for i, x := range list {
		out[i] = x.String()
	}
	return strings.Join(out, " ")
}

func decimal(n int64) string {
	b := []byte{}
	for ; n > 0 || len(b) == 0; n /= 10 {
		b = append(b, byte('0'+n%10))
	}
	slices.Reverse(b)
	return string(b)
}

func (p *Pods) Realised(unit string) {
	if s := p.leaving[unit]; s != nil && p.env.Sandboxes[unit] == nil && !p.env.Store.Has(unit) {
		delete(p.leaving, unit)
		p.poolsDirty = true
		if len(p.calls[s.Attachment]) == 0 && s.First() { // no DEL sees to it
			p.forget(p.unused(s.IPs), func() { p.release(s) })
		}
		if s.Pooled {
			p.rest(unit)
		}
	}
}

func (p *Pods) Refused(unit string, err error) {
	for _, a := range p.active() {
		if tables.SandboxUnit(a) == unit {
			p.calls[a][0].refused(err)
		}
	}
}

// networkReady reports whether the node can take Pods: what every Pod needs is there.
func (p *Pods) networkReady() bool {
	return p.Ready("") && p.env.Store.Has(tables.HostUnit) && p.env.Store.Realised(tables.HostUnit) &&
		pipeline.Ready(p.env.Tables)
}
