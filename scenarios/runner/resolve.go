package runner

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/lib/spelling"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// resolver finds what the names in a step stand for: machines, addresses, API objects and flows.
type resolver struct {
	tank    Tank
	domains *domainState
	// lastBackends has the server that last answered each named probe or connection.
	lastBackends map[string]*backendRef
	// skipReasons maps the name of a skipped probe, connection or stream to the reason. Later steps that use the name
	// are skipped too.
	skipReasons map[string]string
	// keptNodes maps the names that as= has given to nodes to their real names.
	keptNodes map[string]string
	// resolved holds what the references of the current step stand for; see Step.Resolved.
	resolved map[string]string
}

func newResolver(domains *domainState) *resolver {
	return &resolver{
		domains:      domains,
		lastBackends: map[string]*backendRef{},
		skipReasons:  map[string]string{},
		keptNodes:    map[string]string{},
	}
}

// node returns the node that ref refers to. The reference is either a name or owner/IP, which means the only node that
// has that IP now. The name "controller" is accepted too, and returns a Machine without addresses.
func (r *resolver) node(ref lang.NodeRef) (Machine, error) {
	name := r.realName(ref.Name)
	if ref.Owner.IsValid() {
		holders := r.tank.Holders(ref.Owner)
		if len(holders) != 1 {
			return Machine{}, fmt.Errorf("owner/%s: want exactly one node that holds the address, found %d%s",
				ref.Owner, len(holders), namesSuffix(holders))
		}
		name = holders[0]
		r.noteResolved(ref.String(), name)
	}
	for _, n := range r.tank.Nodes() {
		if n.Name == name {
			return n, nil
		}
	}
	if name == lang.Controller {
		return Machine{Name: name}, nil
	}
	return Machine{}, callErrorf("node %q does not exist", name)
}

// keepNode gives a node a second name, unless that name is empty.
func (r *resolver) keepNode(as, node string) {
	if as != "" {
		r.keptNodes[as] = node
		r.noteResolved(as, node)
	}
}

// realName returns the node that a step has kept under the given name, or else the name itself.
func (r *resolver) realName(name string) string {
	node, isKept := r.keptNodes[name]
	if !isKept {
		return name
	}
	r.noteResolved(name, node)
	return node
}

// noteResolved records what a reference first stood for in the current step.
func (r *resolver) noteResolved(reference, name string) {
	if r.resolved == nil {
		r.resolved = map[string]string{}
	}
	if r.resolved[reference] == "" {
		r.resolved[reference] = name
	}
}

// external finds an external host by name.
func (r *resolver) external(name string) (Machine, bool) {
	for _, x := range r.tank.Externals() {
		if x.Name == name {
			return x, true
		}
	}
	return Machine{}, false
}

// namesSuffix formats names as ": n1, n2", to end an error message. It returns "" for an empty list.
func namesSuffix(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return ": " + strings.Join(names, ", ")
}

// nodesOf returns the node that ref refers to, or all nodes if ref is *.
func (r *resolver) nodesOf(ref lang.NodeRef) ([]Machine, error) {
	if ref.Name == lang.AllNodes {
		return r.tank.Nodes(), nil
	}
	n, err := r.node(ref)
	if err != nil {
		return nil, err
	}
	return []Machine{n}, nil
}

// podKey returns the namespace/name of the Pod that p refers to. For the reference backend/NAME, it returns the server
// that last answered the probe or connection called NAME. That server can also be a node (node/N) or an external host.
func (r *resolver) podKey(p lang.PodRef) (string, error) {
	if p.Backend == "" {
		return p.Namespace + "/" + p.Name, nil
	}
	n := r.lastBackends[p.Backend]
	if why := r.skipReasons[p.Backend]; why != "" {
		return "", skippedError{why}
	}
	if n == nil && r.pod(p.String()) != nil {
		return p.String(), nil // a namespace can be called backend
	}
	if n == nil || n.backend == "" {
		return "", fmt.Errorf("backend/%s: nothing answered it", p.Backend)
	}
	r.noteResolved(p.String(), n.backend)
	return n.backend, nil
}

// disambiguate handles namespaces that are named like a keyword of the scenario language. For example, it turns
// egress/web into a Pod address if there is no Egress "web", but there is a Pod "web" in the namespace "egress". Other
// addresses are returned unchanged.
func (r *resolver) disambiguate(a lang.Address) lang.Address {
	known := true
	switch a.Kind {
	case lang.AddrNode, lang.AddrGateway:
		_, err := r.node(a.Node)
		known = a.Node.Owner.IsValid() || err == nil
	case lang.AddrBackend:
		known = r.lastBackends[a.Name] != nil || r.skipReasons[a.Name] != ""
	case lang.AddrEgress:
		_, err := r.get(kube.KindEgress, "", a.Name)
		known = err == nil
	}
	if known || r.pod(a.String()) == nil {
		return a
	}
	ns, name, _ := strings.Cut(a.String(), "/")
	return lang.Address{Kind: lang.AddrPod, Namespace: ns, Name: name}
}

// resolveObject replaces the Pod reference backend/NAME by the Pod that last answered the probe or connection called
// NAME. It returns other references unchanged.
func (r *resolver) resolveObject(o lang.ObjectRef) (lang.ObjectRef, error) {
	isConnectionName := r.lastBackends[o.Name] != nil || r.skipReasons[o.Name] != ""
	if o.Kind != "pod" || o.Namespace != "backend" || !isConnectionName {
		return o, nil
	}
	key, err := r.podKey(lang.PodRef{Backend: o.Name})
	if err != nil {
		return o, asInvalidStep(err)
	}
	ns, name, ok := strings.Cut(key, "/")
	if !ok || (ns == "node" && r.pod(key) == nil) {
		return o, callErrorf("%s is %s, which is not a Pod", o, key)
	}
	o.Namespace = ns
	o.Name = name
	return o, nil
}

// source returns the Pod, node or external host that sends a step's traffic. The address a is the step's FROM argument.
func (r *resolver) source(a lang.Address) (Machine, error) {
	a = r.disambiguate(a)
	switch a.Kind {
	case lang.AddrExternal:
		if x, ok := r.external(a.Name); ok {
			return x, nil
		}
		if n, err := r.node(lang.NodeRef{Name: a.Name}); err == nil {
			return n, nil
		}
		return Machine{}, callErrorf("external %q does not exist", a.Name)
	case lang.AddrNode, lang.AddrGateway:
		return r.node(a.Node)
	case lang.AddrPod, lang.AddrBackend:
		ref, _ := a.Pod()
		key, err := r.podKey(ref)
		if err != nil {
			return Machine{}, err
		}
		return r.backendMachine(key)
	case lang.AddrIP:
		return r.sourceAt(a.IP)
	case lang.AddrEgress:
		ips, err := r.addresses(a)
		if err != nil {
			return Machine{}, err
		}
		return r.sourceAt(ips[0])
	}
	return Machine{},
		callErrorf("%s: traffic comes from a Pod, an external host, node/N, gateway/N or an IP address of theirs", a)
}

// backendMachine returns the machine for key, which is node/N, the name of an external host, or a Pod's namespace/name.
// If the Pod does not exist, the error suggests a similar name.
func (r *resolver) backendMachine(key string) (Machine, error) {
	if name, ok := strings.CutPrefix(key, "node/"); ok {
		if n, err := r.node(lang.NodeRef{Name: name}); err == nil || r.pod(key) == nil {
			return n, err
		}
	}
	if x, ok := r.external(key); ok {
		return x, nil
	}
	m, err := r.tank.Pod(key)
	switch {
	case err == nil:
		return m, nil
	case slices.Contains(r.keysOf(kube.KindService), key):
		return m, callErrorf("%w; the Service of that name is written svc/%s", err, key)
	}
	return m, callErrorf("%w%s", err, r.spellingHint(kube.KindPod, key))
}

// spellingHint returns a "did you mean" suffix for an error about the unknown namespace/name in key. It suggests the
// existing object of the given kind with the most similar name. It returns "" if no name is similar.
func (r *resolver) spellingHint(kind kube.Kind, key string) string {
	return spelling.Hint(key, r.keysOf(kind))
}

// keysOf returns the namespace/name of each object of the given kind, sorted.
func (r *resolver) keysOf(kind kube.Kind) (known []string) {
	for _, o := range r.list(kind) {
		if m, err := meta.Accessor(o); err == nil {
			known = append(known, m.GetNamespace()+"/"+m.GetName())
		}
	}
	slices.Sort(known)
	return known
}

// sourceAt returns the Pod, external host or node that has the address ip now.
func (r *resolver) sourceAt(ip netip.Addr) (Machine, error) {
	for _, o := range r.list(kube.KindPod) {
		pod, ok := o.(*corev1.Pod)
		if !ok || pod.Spec.HostNetwork {
			continue
		}
		if m, err := r.tank.Pod(pod.Namespace + "/" + pod.Name); err == nil && m.Addr(ip.Is6()) == ip {
			return m, nil
		}
	}
	for _, x := range r.tank.Externals() {
		if slices.Contains(x.Addrs, ip) {
			return x, nil
		}
	}
	holders := r.tank.Holders(ip)
	for _, n := range r.tank.Nodes() {
		if n.Addr(ip.Is6()) == ip || n.Gateway(ip.Is6()) == ip || slices.Contains(holders, n.Name) {
			return n, nil
		}
	}
	return Machine{}, fmt.Errorf("%s: no Pod, external host or node has this address now", ip)
}

// bindAddress returns the source address that the sender must bind to. Binding is needed if the step's FROM argument
// selects a gateway address, an Egress IP, or an additional address of a node or external host. Otherwise bindAddress
// returns the zero Addr, and the sender's routes select the address.
func (r *resolver) bindAddress(from lang.Address, sender Machine, v6 bool) netip.Addr {
	switch {
	case from.Kind == lang.AddrGateway:
		return sender.Gateway(v6)
	case from.Kind == lang.AddrIP && sender.Addr(from.IP.Is6()) != from.IP &&
		(slices.Contains(r.tank.Holders(from.IP), sender.Name) || r.isExternal(sender)):
		return from.IP
	case from.Kind == lang.AddrEgress:
		ips, _ := r.addresses(from) // source has already resolved from without an error
		return ofFamily(ips, v6)
	}
	return netip.Addr{}
}

func (r *resolver) isExternal(m Machine) bool {
	return slices.ContainsFunc(r.tank.Externals(), func(x Machine) bool { return x.Name == m.Name })
}

// errNoAddress is wrapped by the error for a Pod that has no IP address.
var errNoAddress = errors.New("there is no address")

// addresses resolves an address expression, such as svc/default/web, to its current IP addresses.
func (r *resolver) addresses(a lang.Address) ([]netip.Addr, error) {
	a = r.disambiguate(a)
	switch a.Kind {
	case lang.AddrIP:
		return []netip.Addr{a.IP}, nil
	case lang.AddrExternal:
		if x, ok := r.external(a.Name); ok {
			return x.Addrs, nil
		}
		if list := r.addressesOfDomain(a.Name); len(list) > 0 {
			return list, nil
		}
		if _, err := r.node(lang.NodeRef{Name: a.Name}); err == nil {
			return nil, callErrorf("external %q does not exist; for the node, write node/%[1]s", a.Name)
		}
		return nil, callErrorf("external %q does not exist%s", a.Name, spelling.ServiceHint(a.Name))
	case lang.AddrNode:
		n, err := r.node(a.Node)
		return n.Addrs, err
	case lang.AddrGateway:
		n, err := r.node(a.Node)
		return n.Gateways, err
	case lang.AddrPod, lang.AddrBackend:
		ref, _ := a.Pod()
		key, err := r.podKey(ref)
		if err != nil {
			return nil, err
		}
		if ip, err := netip.ParseAddr(key); err == nil { // an endpoint that an endpoints step created
			return []netip.Addr{ip}, nil
		}
		m, err := r.backendMachine(key)
		if err != nil {
			return nil, err
		}
		if len(m.Addrs) == 0 {
			m.Addrs = r.statusAddresses(key)
		}
		if len(m.Addrs) == 0 {
			return nil, fmt.Errorf("%w: pod %s", errNoAddress, key)
		}
		return m.Addrs, nil
	case lang.AddrEgress:
		o, err := r.get(kube.KindEgress, "", a.Name)
		if err != nil {
			return nil, invalidStepError{err}
		}
		eg, _ := o.(*v1beta1.Egress)
		var out []netip.Addr
		for _, text := range eg.Status.IPs() {
			ip, err := netip.ParseAddr(text)
			if err != nil {
				return nil, fmt.Errorf("egress/%s: an address in its status is %q", a.Name, text)
			}
			out = append(out, ip)
		}
		if len(out) == 0 {
			return nil, fmt.Errorf("egress/%s: status.egressIP is %q%s", a.Name, eg.Status.EgressIP,
				r.addressProblems(eg).Text)
		}
		return out, nil
	}
	svc, err := r.service(a)
	if err != nil {
		return nil, err
	}
	switch a.Kind {
	case lang.AddrLB:
		return loadBalancerIPs(svc)
	case lang.AddrNodePort:
		n, err := r.node(a.Node)
		if err != nil {
			return nil, err
		}
		return n.Addrs, nil
	}
	var out []netip.Addr
	for _, t := range svc.Spec.ClusterIPs {
		if ip, err := netip.ParseAddr(t); err == nil {
			out = append(out, ip)
		}
	}
	if len(out) == 0 {
		return nil, callErrorf("Service %s/%s has no cluster IP", svc.Namespace, svc.Name)
	}
	return out, nil
}

func loadBalancerIPs(svc *corev1.Service) ([]netip.Addr, error) {
	var out []netip.Addr
	for _, in := range svc.Status.LoadBalancer.Ingress {
		if ip, err := netip.ParseAddr(in.IP); err == nil {
			out = append(out, ip)
		}
	}
	if len(out) == 0 {
		return nil, callErrorf("Service %s/%s has no address in status.loadBalancer.ingress", svc.Namespace, svc.Name)
	}
	return out, nil
}

func (r *resolver) service(a lang.Address) (*corev1.Service, error) {
	o, err := r.get(kube.KindService, a.Namespace, a.Name)
	if err != nil {
		return nil, callErrorf("%w%s", err, r.spellingHint(kube.KindService, a.Namespace+"/"+a.Name))
	}
	svc, _ := o.(*corev1.Service)
	return svc, nil
}

// flow resolves the source, target and options of a step to a Flow. If the error wraps errNoAddress, the Flow has a
// sender but no destination.
func (r *resolver) flow(from lang.Address, to lang.Target, o lang.FlowOptions) (Flow, error) {
	var f Flow
	src, err := r.source(from)
	if err != nil {
		return f, err
	}
	f.From = src
	f.SPort = o.SPort
	f.Size = o.Size
	f.DF = o.DF
	if !o.Next.IsZero() {
		next, err := r.node(o.Next)
		if err != nil {
			return f, err
		}
		f.Next = next.Name
	}
	ips, err := r.addresses(to.Address)
	if err != nil {
		return f, err
	}
	f.To = ips[0]
	for _, ip := range ips {
		if o.Family != "" && ip.Is6() == (o.Family == "v6") {
			f.To = ip
			break
		}
	}
	if o.Family != "" && f.To.Is6() != (o.Family == "v6") {
		return f, callErrorf("%s has no address of family %s", to.Address, o.Family)
	}
	f.Bind = r.bindAddress(r.disambiguate(from), src, f.To.Is6())
	proto := to.Proto
	f.Port = to.Port
	if to.IsService() && proto != lang.ProtoICMP && proto != lang.ProtoHTTP {
		if f.Port, proto, err = r.servicePort(to); err != nil {
			return f, err
		}
	}
	if f.Port == 0 {
		f.Port = 8080
	}
	switch proto {
	case "", lang.ProtoTCP:
		f.Proto = packet.ProtoTCP
	case lang.ProtoUDP:
		f.Proto = packet.ProtoUDP
	case lang.ProtoSCTP:
		f.Proto = packet.ProtoSCTP
	case lang.ProtoICMP:
		f.Proto = packet.ProtoICMP
		if f.To.Is6() {
			f.Proto = packet.ProtoICMPv6
		}
	case lang.ProtoHTTP:
		f.Proto = packet.ProtoTCP
		f.HTTP = true
	}
	return f, nil
}

// servicePort returns the port number and protocol to dial for a target that is a Service. The target selects one of
// the Service's ports by name or by number, and a number that the Service lacks is used as written. A target with
// neither is an error unless exactly one port matches.
func (r *resolver) servicePort(to lang.Target) (uint16, string, error) {
	svc, err := r.service(to.Address)
	if err != nil {
		return 0, "", err
	}
	number := func(p *corev1.ServicePort) uint16 {
		if to.Kind == lang.AddrNodePort {
			return uint16(p.NodePort)
		}
		return uint16(p.Port)
	}
	proto := func(p *corev1.ServicePort) string {
		if p.Protocol == "" {
			return lang.ProtoTCP
		}
		return strings.ToLower(string(p.Protocol))
	}
	var match []*corev1.ServicePort
	for i := range svc.Spec.Ports {
		p := &svc.Spec.Ports[i]
		nameMatches := to.PortName == "" || p.Name == to.PortName
		portMatches := to.Port == 0 || uint16(p.Port) == to.Port || number(p) == to.Port
		protoMatches := to.Proto == "" || proto(p) == to.Proto
		if nameMatches && portMatches && protoMatches {
			match = append(match, p)
		}
	}
	switch {
	case len(match) == 1:
		if to.Kind == lang.AddrNodePort && match[0].NodePort == 0 {
			return 0, "", callErrorf("Service %s/%s has no node port", svc.Namespace, svc.Name)
		}
		return number(match[0]), proto(match[0]), nil
	case to.PortName != "":
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; p.Name == to.PortName {
				return 0, "", callErrorf("Service %s/%s: found %s/%s, but port %q is %s/%d", svc.Namespace, svc.Name,
					to.PortName, to.Proto, p.Name, proto(p), p.Port)
			}
		}
		return 0, "", callErrorf("Service %s/%s has no port named %q", svc.Namespace, svc.Name, to.PortName)
	case to.Port != 0:
		// The Service lacks this port, or has it for several protocols, so use the target as written.
		p := to.Proto
		if p == "" {
			p = lang.ProtoTCP
		}
		return to.Port, p, nil
	}
	return 0, "", callErrorf("Service %s/%s has %d ports: name one of them", svc.Namespace, svc.Name,
		len(svc.Spec.Ports))
}

// statusAddresses returns the status.podIPs of the Pod whose namespace/name is key. The Runner uses these addresses for
// a Pod that is not running.
func (r *resolver) statusAddresses(key string) []netip.Addr {
	pod := r.pod(key)
	if pod == nil {
		return nil
	}
	var out []netip.Addr
	for _, p := range pod.Status.PodIPs {
		if ip, err := netip.ParseAddr(p.IP); err == nil {
			out = append(out, ip)
		}
	}
	return out
}

// get reads an object from the Kubernetes API.
func (r *resolver) get(kind kube.Kind, namespace, name string) (o runtime.Object, err error) {
	r.tank.API(func(k *kube.Cluster) { o, err = k.Get(kind, namespace, name) })
	return o, err
}

func (r *resolver) list(kind kube.Kind) (list []runtime.Object) {
	r.tank.API(func(k *kube.Cluster) { list = k.List(kind) })
	return list
}

// pod returns the Pod with the key namespace/name, or nil if it does not exist.
func (r *resolver) pod(key string) *corev1.Pod {
	ns, name, _ := strings.Cut(key, "/")
	o, err := r.get(kube.KindPod, ns, name)
	if err != nil {
		return nil
	}
	pod, _ := o.(*corev1.Pod)
	return pod
}

// backendRef identifies the server that last answered a named probe or connection. Later steps refer to that server
// with backend/NAME and same-as=NAME.
type backendRef struct {
	backend string // namespace/name, node/N, or the name of an external host
	port    uint16
}

func (r *resolver) addressProblems(eg *v1beta1.Egress) (why failure.Reason) {
	r.tank.API(func(k *kube.Cluster) { why = (&explain.Cluster{Objects: k}).AddressProblems(eg) })
	return why
}

// addressesOfDomain returns the addresses that dns steps have assigned to the domain name. It omits the filler
// addresses that the pad option generates.
func (r *resolver) addressesOfDomain(name string) (list []netip.Addr) {
	for _, a := range r.domains.zone[name].Addresses {
		if !paddingPrefix4.Contains(a.Addr) && !paddingPrefix6.Contains(a.Addr) {
			list = append(list, a.Addr)
		}
	}
	return list
}

// isDomain reports whether address a is a domain name that a dns step has defined. It returns false if an external host
// has the same name.
func (r *resolver) isDomain(a lang.Address) bool {
	_, exists := r.domains.zone[a.Name]
	if !exists || a.Kind != lang.AddrExternal {
		return false
	}
	_, isHost := r.external(a.Name)
	return !isHost
}
