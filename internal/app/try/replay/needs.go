package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/agent/flowrecord"
	"towtank/internal/app/try/expect"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/lists"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/names"
	"towtank/internal/app/try/paths"
	"towtank/internal/app/try/policy"
	"towtank/internal/app/try/recording"
	"towtank/scenarios"
)

// Sources selects how FindNeeds learns which connections the suggested policies must allow: from a recording, from
// expectations, from the manifests, or from several of these.
type Sources struct {
	// Seen may be nil. Connections that Expect denies or ignores are not needed, even if they were seen.
	Seen   *recording.Recording
	Expect *expect.Expectations
	// Manifests adds the Services that containers are configured to use, and the entry points for outside clients.
	Manifests bool
	// DomainNames allows the policies to name outside hosts by their domain names.
	DomainNames bool
}

// Needs holds the connections that the policies of towtank suggest must allow. It describes the connections as a policy
// does: with Pods and their ports instead of Services.
type Needs struct {
	// Namespaces lists the namespaces that get policies. These and their workloads are called covered.
	Namespaces []string
	// Workloads lists the known workloads of all namespaces, except hostNetwork ones.
	Workloads []*Workload
	List      []Need

	before          *replayer
	sources         Sources
	workloadsByName map[string]*Workload
	listed          map[string]bool
	// unnamed holds the recorded connections with an end that no policy can select.
	unnamed []*recordedConnection
	notes   []string
}

// Workload is a group of Pods that policies treat alike.
type Workload struct {
	Namespace, Name string
	// Labels holds the labels that all its Pods share, and that stay the same between releases.
	Labels labels.Set
	// SelectorLabels holds the labels in the selector of its controller, if that is known.
	SelectorLabels labels.Set
	// Pods has all labels of each Pod. It is nil if the input lacks the Pods, and Labels is a selector for them.
	Pods []labels.Set
}

func (w *Workload) String() string { return w.Namespace + "/" + w.Name }

// Peer is the client or the server of a connection that suggested policies must allow. The zero value matches every Pod
// and every address.
type Peer struct {
	Workload *Workload
	// Namespace, if set, stands for every Pod in that namespace.
	Namespace string
	Network   netip.Prefix
	Except    []netip.Prefix
	// Domain is a domain name, which may start with a wildcard. Its client is always a workload.
	Domain string
}

// IsAnyone reports whether the peer is every Pod and every address.
func (p Peer) IsAnyone() bool {
	return p.Workload == nil && p.Namespace == "" && !p.Network.IsValid() && p.Domain == ""
}

func (p Peer) String() string {
	switch {
	case p.Workload != nil:
		return p.Workload.String()
	case p.Namespace != "":
		return "every Pod in " + p.Namespace
	case p.Network.IsValid():
		return p.Network.String()
	}
	return cmp.Or(p.Domain, "anyone")
}

// Port is a range of ports, or the name of a port. The zero value is all ports of all protocols.
type Port = policy.PortRange

// Need is a connection that the suggested policies must allow.
type Need struct {
	From, To Peer
	Port     Port
	// Why explains why the need is broader than the recorded or expected connections. It is "" if the need is exact.
	Why string
}

// FindNeeds lists the connections that suggested policies must allow in the given simulated cluster. The first of these
// cases that applies decides which namespaces get policies:
//
//   - If o.Namespace is set, only that namespace.
//   - If some workloads come from manifest files, their namespaces.
//   - If all workloads were read from a real cluster, every namespace with workloads, except those named kube-*.
func FindNeeds(live *scenarios.Live, o paths.Options, sources Sources) (*Needs, error) {
	o.Expect = sources.Expect
	r, err := newReplayer(live, o, sources.Seen, true, sources.DomainNames)
	if err != nil {
		return nil, err
	}
	n := &Needs{before: r, sources: sources, workloadsByName: map[string]*Workload{}, listed: map[string]bool{}}
	if err := n.findWorkloads(); err != nil {
		return nil, err
	}
	if sources.Seen != nil {
		if err := r.checkOverlap(); err != nil {
			return nil, err
		}
	}
	n.addDNS()
	n.addAPIServer()
	for _, u := range n.wantedConnections(r) {
		n.addRecorded(u)
	}
	for _, p := range n.requiredConnections(r) {
		n.addRequired(p)
	}
	n.addExpectedEgress()
	return n, r.Err
}

// covers reports whether policies are suggested for the given namespace.
func (n *Needs) covers(namespace string) bool { return slices.Contains(n.Namespaces, namespace) }

// isCovered reports whether policies are suggested for the workload w. That is the case if w is in n.Workloads, and its
// namespace is in n.Namespaces. w may be nil.
func (n *Needs) isCovered(w *model.Workload) bool {
	return w != nil && n.workloadsByName[w.Name] != nil && n.covers(w.Pods[0].Namespace)
}

// dropReleaseLabels removes from w.Labels the labels whose value contains "release-name", Helm's placeholder for the
// name of a release. A selector with such a label would miss the real Pods. It returns an error if this removes all
// labels.
func (n *Needs) dropReleaseLabels(w *Workload) error {
	had := len(w.Labels)
	maps.DeleteFunc(w.Labels, func(_, value string) bool { return strings.Contains(value, "release-name") })
	switch len(w.Labels) {
	case had:
	case 0:
		return fmt.Errorf("%s: all its labels depend on the name of the Helm release; give that with --release", w)
	default:
		n.notes = lists.Union(n.notes, "The selectors leave out the labels that depend on the name of the Helm "+
			"release, so they also select other releases in the namespace. To narrow them, use --release.")
	}
	return nil
}

// findWorkloads fills n.Workloads, and chooses the namespaces that get policies.
func (n *Needs) findWorkloads() error {
	r := n.before
	var clusterNamespaces, manifestNamespaces []string
	for _, w := range r.Cluster.Workloads {
		p := w.Pods[0]
		if p.Network.HostNetwork || (w.Assumed != nil && w.Assumed.StandsFor == "") {
			continue
		}
		out := &Workload{Namespace: p.Namespace, Name: strings.TrimPrefix(w.Name, p.Namespace+"/"),
			Labels: stableLabels(w.Labels())}
		if err := n.dropReleaseLabels(out); err != nil {
			return err
		}
		out.SelectorLabels = labels.Set{}
		for key, value := range out.Labels {
			if p.Input.SelectorLabels[key] != nil {
				out.SelectorLabels[key] = value
			}
		}
		kind, name, _ := strings.Cut(w.ID, " ")
		kind, _ = flowrecord.Owner(kind, name, "")
		if len(out.Labels) == 0 && kind == "Job" {
			out.Labels["job-name"], out.SelectorLabels["job-name"] = p.Labels["job-name"], p.Labels["job-name"]
		}
		for _, p := range w.Pods {
			out.Pods = append(out.Pods, p.Labels)
		}
		n.Workloads = append(n.Workloads, out)
		n.workloadsByName[w.Name] = out
		switch {
		case w.Assumed != nil, r.onlyNamespace != "" && p.Namespace != r.onlyNamespace:
		case r.onlyNamespace != "" || !r.isFromCluster(w):
			manifestNamespaces = lists.Union(manifestNamespaces, p.Namespace)
		case !strings.HasPrefix(p.Namespace, "kube-"):
			clusterNamespaces = lists.Union(clusterNamespaces, p.Namespace)
		}
	}
	n.Namespaces = manifestNamespaces
	if manifestNamespaces == nil {
		n.Namespaces = clusterNamespaces
	}
	slices.Sort(n.Namespaces)
	if n.Namespaces == nil {
		return fmt.Errorf("%s: found no workload for which to write policies in %s", r.Plan.File.Name,
			cmp.Or(r.onlyNamespace, "any namespace other than those of Kubernetes"))
	}
	return nil
}

// add appends a Need with the given fields to n.List. It skips duplicates, and connections of which neither end is in a
// namespace that gets policies.
func (n *Needs) add(from, to Peer, port policy.PortRange, why string) {
	covered := func(p Peer) bool {
		return n.covers(p.Namespace) || (p.Workload != nil && n.covers(p.Workload.Namespace))
	}
	key := fmt.Sprintf("%p %s %p %s %v %s %s", from.Workload, from, to.Workload, to, to.Except, port, port.Name)
	if n.listed[key] || (!covered(from) && !covered(to)) {
		return
	}
	n.listed[key] = true
	n.List = append(n.List, Need{from, to, port, why})
}

func (n *Needs) addDNS() {
	r := n.before
	dns := Peer{Workload: &Workload{Namespace: model.DNSNamespace, Name: "kube-dns", Labels: model.DNSLabels}}
	for _, port := range model.DNSPorts {
		for _, namespace := range n.Namespaces {
			n.add(Peer{Namespace: namespace}, dns, port, "this is the cluster's DNS")
			for _, a := range r.Plan.DNSCacheAddresses {
				cache := Peer{Network: policy.Host(a)}
				if r.Plan.RunsCilium { // it does not match a node's address with an ipBlock
					cache = Peer{}
				}
				n.add(Peer{Namespace: namespace}, cache, port, "the input has NodeLocal DNSCache")
			}
		}
		n.add(Peer{}, dns, port, "this is the cluster's DNS")
		for _, w := range r.Cluster.Dialling {
			servers, own := r.Cluster.OwnResolver(w)
			if !own || !n.isCovered(w) {
				continue
			}
			from := Peer{Workload: n.workloadsByName[w.Name]}
			if len(servers) == 0 || slices.ContainsFunc(servers,
				func(a netip.Addr) bool { return r.Cluster.IsServiceAddress(a) }) {
				n.add(from, Peer{}, port, "it has its own dnsPolicy, and its name servers are not known")
			}
			for _, a := range servers {
				n.add(from, Peer{Network: policy.Host(a)}, port, "this is a name server in its dnsConfig")
			}
		}
	}
}

// isClusterDNSLookup reports whether the recorded connection goes to port 53 of the cluster's DNS Service, of
// OpenShift's DNS Service, or of a DNS cache on a link-local address.
func (u *recordedConnection) isClusterDNSLookup() bool {
	isNodeCache := u.Port == 53 && u.Server.Address.IsLinkLocalUnicast()
	isDNSService := u.ServicePort == 53 && (u.Service == model.DNSService || u.Service == model.OpenShiftDNS)
	return isNodeCache || isDNSService
}

// usingAPIServer returns the workloads that the suggested policies must let reach the API server. These are all
// workloads that get policies, except those whose access to the API server an expectation denies. The second result is
// true if no workload was excluded.
func (n *Needs) usingAPIServer(r *replayer) (out []*model.Workload, all bool) {
	all = true
	rules := expect.Matching(r.Expect.Lines, facts.Part{Line: &facts.Line{Kind: facts.ToAPIServer}})
	for _, w := range r.Cluster.Dialling {
		if !n.isCovered(w) {
			continue
		}
		i := slices.IndexFunc(rules, func(e *expect.Expectation) bool { return e.From.MatchesClient(w.Client) })
		if i >= 0 && rules[i].Verb == expect.Deny {
			all = false
		} else {
			out = append(out, w)
		}
	}
	return out, all
}

func (n *Needs) addAPIServer() {
	var clients []Peer
	workloads, all := n.usingAPIServer(n.before)
	for _, w := range workloads {
		clients = append(clients, Peer{Workload: n.workloadsByName[w.Name]})
	}
	if all {
		clients = nil
		for _, namespace := range n.Namespaces {
			clients = append(clients, Peer{Namespace: namespace})
		}
	}
	for _, from := range clients {
		for _, at := range n.before.Plan.APIServer {
			port := policy.Port(at.Port(), corev1.ProtocolTCP)
			if n.before.Plan.RunsCilium {
				n.add(from, Peer{}, port, "Cilium does not match the API server with an ipBlock. To narrow this, use "+
					"a CiliumNetworkPolicy with toEntities: [kube-apiserver]")
				continue
			}
			n.add(from, Peer{Network: policy.Host(at.Addr())}, port, "this is the API server")
		}
		for _, port := range []uint16{443, 6443} {
			if len(n.before.Plan.APIServer) == 0 {
				n.add(from, Peer{}, policy.Port(port, corev1.ProtocolTCP),
					"the address of the API server is not known. To "+
						"narrow this, add to the input: kubectl -n default get endpointslices kubernetes -o yaml")
			}
		}
	}
}

// wantedConnections returns the recorded connections that the suggested policies must allow. A connection qualifies if
// its client, server or Service is in a namespace that gets policies, and the expectations do not deny or ignore it.
func (n *Needs) wantedConnections(r *replayer) []*recordedConnection {
	return slices.DeleteFunc(slices.Clone(r.connections), func(u *recordedConnection) bool {
		return !n.involvesCovered(u) || r.verbFor(u) != expect.Allow
	})
}

func (n *Needs) involvesCovered(u *recordedConnection) bool {
	namespace, _, _ := strings.Cut(u.Service, "/")
	return n.covers(u.Client.Namespace) || n.covers(u.Server.Namespace) || n.covers(namespace)
}

const (
	whyNoPod = "its clients include nodes or machines outside the cluster, whose addresses change or are masqueraded"
	whyHost  = "its target uses the network of a node, and the addresses of the nodes are many or not known"
)

// peerFor returns the policy peer that matches the workload w. If no selector can describe the workload, as with
// hostNetwork Pods, it returns the zero Peer, which matches anyone. The second result then explains why, and is
// otherwise "".
func (n *Needs) peerFor(w *model.Workload) (Peer, string) {
	switch {
	case n.workloadsByName[w.Name] != nil:
		return Peer{Workload: n.workloadsByName[w.Name]}, ""
	case w.Assumed == nil:
		return Peer{}, whyNoPod
	case len(w.Assumed.Labels) == 0 || (w.Assumed.NamespaceLabels != nil &&
		w.Assumed.NamespaceLabels[corev1.LabelMetadataName] == ""):
		return Peer{}, "an expectation allows Pods of any namespace"
	}
	return n.selectorPeer(w.Assumed.Namespace, w.Assumed.Name, w.Assumed.Labels), ""
}

// selectorPeer returns the policy peer for Pods that the manifests do not contain, and that are known only by a
// namespace and a selector. Calls with the same namespace and selector return the same Workload.
func (n *Needs) selectorPeer(namespace, name string, selector labels.Set) Peer {
	key := namespace + " " + selector.String()
	if n.workloadsByName[key] == nil {
		n.workloadsByName[key] = &Workload{Namespace: namespace, Name: name, Labels: selector}
	}
	return Peer{Workload: n.workloadsByName[key]}
}

// maxAddressesPerRule limits how many individual addresses a suggested rule lists for one workload and port. If more
// are needed, the rule allows any address.
const maxAddressesPerRule = 16

func (n *Needs) addToWorkload(from Peer, w *model.Workload, port policy.PortRange, why string) {
	switch {
	case w.IsDNS() && slices.Contains(model.DNSPorts, port):
		return // addDNS has allowed it
	case port.Protocol == "" && why == "":
		why = "no port is known for this connection"
	}
	if !w.Pods[0].Network.HostNetwork {
		to, wider := n.peerFor(w)
		n.add(from, to, port, cmp.Or(wider, why))
		return
	}
	n.addToNodes(from, port)
}

// addToNodes records that the given client must reach a port of a hostNetwork server. The server may move to any node,
// so addToNodes adds a Need for each node address, and for each of extraAddrs. If no node address is known, or if there
// are more than maxAddressesPerRule, it adds one Need for any address instead.
func (n *Needs) addToNodes(from Peer, port policy.PortRange, extraAddrs ...netip.Addr) {
	var nodes []netip.Addr
	for _, node := range n.before.rec.Nodes {
		nodes = lists.Union(nodes, node.Addresses...)
	}
	for _, name := range lists.SortedKeys(n.before.Plan.NodeAddresses) {
		nodes = lists.Union(nodes, n.before.Plan.NodeAddresses[name]...)
	}
	if len(nodes) == 0 || len(nodes) > maxAddressesPerRule {
		n.add(from, Peer{}, port, whyHost)
		return
	}
	for _, a := range lists.Union(nodes, extraAddrs...) {
		n.add(from, Peer{Network: policy.Host(a)}, port,
			"its target uses the network of a node. Add new nodes to this rule")
	}
}

// addToService records that the given client must reach the Service port sp. It adds a Need for every endpoint, because
// the next connection may go to any of them. If the Service has no ready Pod, the Need uses the Service's selector.
func (n *Needs) addToService(from Peer, sp *facts.ServicePort, why string) {
	for _, b := range sp.Backends() {
		n.addToWorkload(from, b.Of, b.Port, why)
	}
	for _, d := range sp.Destinations() {
		if d.Pod == nil {
			n.add(from, Peer{Network: policy.Host(d.Addr)}, policy.Port(d.Port, d.Protocol), "")
		}
	}
	if len(sp.At) > 0 || len(sp.Spec.Selector) == 0 {
		return
	}
	port := policy.PortRange{Protocol: sp.Port.Protocol, Name: sp.Port.TargetPort.StrVal}
	if port.Name == "" {
		port = policy.Port(uint16(cmp.Or(sp.Port.TargetPort.IntVal, sp.Port.Port)), port.Protocol)
	}
	n.add(from, n.selectorPeer(sp.Namespace, sp.Name, sp.Spec.Selector), port,
		cmp.Or(why, sp.ID+" has no ready Pod in the input, so the rule uses its selector"))
}

// addRecorded adds to n.List the Needs that allow the recorded connection u. If no policy can select the connection's
// client or server, it appends the connection to n.unnamed instead. It skips kubelet probes, and connections to the API
// server.
func (n *Needs) addRecorded(u *recordedConnection) {
	if u.isClusterDNSLookup() && u.Protocol == "UDP" { // a client retries a truncated DNS response over TCP
		again := *u
		again.Protocol = "TCP"
		n.addRecorded(&again)
	}
	r := n.before
	from := Peer{}
	why := whyNoPod
	isUnidentified := func(e flowrecord.End, m *workloadMatch) bool {
		if m != nil {
			return r.workloadsByName[m.name] == nil
		}
		return !e.IsNode() && r.isPodAddress(e.Address)
	}
	switch {
	case u.Service == flowrecord.APIService, u.isKubeletProbe:
		return
	case isUnidentified(u.Client, u.from):
		n.unnamed = append(n.unnamed, u)
		return
	case u.from != nil:
		from, why = n.peerFor(r.workloadsByName[u.from.name])
	}
	if u.domainName() != "" && !n.sources.DomainNames && n.covers(u.Client.Namespace) {
		n.notes = lists.Union(n.notes,
			"The recording has the domain names of outside hosts. --domain-names allows these "+
				"names instead of their addresses.")
	}
	port := u.port()
	if !recording.HasPorts(u.Protocol) {
		port = policy.PortRange{}
		why = "it uses " + u.Protocol + ", which only a rule without ports allows"
	}
	if u.isClusterDNSLookup() && n.covers(u.Client.Namespace) {
		from = Peer{Namespace: u.Client.Namespace}
		why = "this is the cluster's DNS"
	}
	var sp *facts.ServicePort
	if svc := r.Facts.ServiceAt[u.Service]; svc != nil {
		sp = u.portOf(svc)
	}
	if sp != nil {
		n.addToService(from, sp, why)
	}
	switch {
	case u.Server == flowrecord.End{} || isUnidentified(u.Server, u.to):
		if sp == nil {
			n.unnamed = append(n.unnamed, u)
		}
	case u.to != nil:
		n.addToWorkload(from, r.workloadsByName[u.to.name], port, why)
	case u.Server.IsNode() && !u.isClusterDNSLookup():
		n.addToNodes(from, port, u.Server.Address)
	case n.usesDomainRule(u) && from.Workload != nil:
		n.addDomain(from, u.domainName(), port, why)
	case n.addressesUsed(u) > maxAddressesPerRule:
		n.add(from, Peer{}, port, fmt.Sprintf("it has used more than %d addresses on this port", maxAddressesPerRule))
	default:
		n.add(from, Peer{Network: policy.Host(u.Server.Address)}, port, why)
		if u.Server.Address.IsGlobalUnicast() && !u.Server.Address.IsPrivate() && n.covers(u.Client.Namespace) {
			n.notes = lists.Union(n.notes,
				fmt.Sprintf("%s may reach only the public addresses that it has used on port %s. "+
					"If they change, add the expectation: allow %[1]s -> outside:%[2]s", u.Client, u.port().Short()))
		}
	}
}

// usesDomainRule reports whether the suggested rule for the recorded connection u names the server by its domain name
// instead of its address.
func (n *Needs) usesDomainRule(u *recordedConnection) bool {
	name := u.domainName()
	return n.sources.DomainNames && name != "" && u.Service == "" && !n.before.Zones.IsClusterName(name)
}

func (n *Needs) addDomain(from Peer, name string, port policy.PortRange, why string) {
	if !n.sources.DomainNames {
		n.notes = lists.Union(n.notes,
			"An expectation allows a domain name, which a NetworkPolicy cannot. --domain-names "+
				"writes a ClusterNetworkPolicy for it.")
		return
	}
	if n.covers(from.Workload.Namespace) {
		n.add(from, Peer{Domain: name}, port, why)
		n.notes = lists.Union(n.notes, "The rules with domainNames need the experimental definition of "+
			"ClusterNetworkPolicy, and a network plugin that enforces them.")
	}
}

// addAlias records that the given client must reach the ExternalName Service svc, by the Service's full DNS name. If
// the given port is the zero value, it adds a Need for each port of the Service, or for all ports if the Service has
// none. Unless rules with domain names are enabled (Sources.DomainNames), it only adds a warning.
func (n *Needs) addAlias(from Peer, svc *corev1.Service, port policy.PortRange) {
	name := n.before.Zones.FullName(svc)
	switch {
	case port.Protocol != "":
		n.addDomain(from, name, port, "")
	case len(svc.Spec.Ports) == 0:
		n.addDomain(from, name, port, "Service "+model.Key(svc)+" is an ExternalName without ports")
	default:
		for _, declared := range names.PortsOf(svc) {
			n.addDomain(from, name, declared, "")
		}
	}
}

// bypassed returns the names of the workloads that can get around their suggested rules for domain names by using the
// API server's ports. This happens if the API server's address is unknown, or if the cluster runs Cilium, because the
// rule for the API server then allows any address on these ports.
func (n *Needs) bypassed() (out []string) {
	if len(n.before.Plan.APIServer) > 0 && !n.before.Plan.RunsCilium {
		return nil
	}
	workloads, _ := n.usingAPIServer(n.before)
	for _, w := range workloads {
		client := n.workloadsByName[w.Name]
		hasName := func(need Need) bool { return need.To.Domain != "" && need.From.Workload == client }
		if slices.ContainsFunc(n.List, hasName) {
			out = append(out, w.Name)
		}
	}
	return out
}

// addressesUsed returns how many different addresses the client of the connection u has dialled on the same port in the
// recording. It does not count Pods, the API server, or hosts that are allowed by their domain name.
func (n *Needs) addressesUsed(u *recordedConnection) int {
	r := n.before
	key := func(u *recordedConnection) flowrecord.Edge {
		return flowrecord.Edge{Client: u.Client, Protocol: u.Protocol, Port: u.Port}
	}
	if r.serverAddresses == nil {
		r.serverAddresses = map[flowrecord.Edge]map[netip.Addr]bool{}
		for _, other := range r.connections {
			if r.serverAddresses[key(other)] == nil {
				r.serverAddresses[key(other)] = map[netip.Addr]bool{}
			}
			if other.to == nil && other.Service != flowrecord.APIService && !n.usesDomainRule(other) {
				r.serverAddresses[key(other)][other.Server.Address] = true
			}
		}
	}
	return len(r.serverAddresses[key(u)])
}
