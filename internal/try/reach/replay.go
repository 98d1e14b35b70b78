package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/recording"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/packet"
)

// lost and unsure are the outcomes of a use that cannot be dialled.
func lost(format string, a ...any) *outcome { return only(because(Unreached, format, a...)) }

func unsure(format string, a ...any) *outcome { return only(because(Unknown, format, a...)) }

// dialUse returns what becomes of a use in the simulation, and its client if that is a workload.
func (r *replay) dialUse(u *use) (*outcome, *client) {
	var from *client
	if u.from != nil {
		w := r.byName[u.from.name]
		if u.from == u.to && u.from.replica != nil {
			w = r.byName[u.from.replica.id()]
		}
		switch {
		case len(u.from.suspects) > 0:
			return unsure("%s is not in the input, and may have been renamed to %s", u.Client,
				strings.Join(u.from.suspects[:min(len(u.from.suspects), maxCited)], " or ")), nil
		case w == nil:
			return r.absent(u.Client), nil
		case w.client == nil:
			return unsure("No Pod of %s runs in the simulation", w.id), nil
		}
		from = w.client
	} else if !u.Client.IsNode() && r.isPodAddress(u.Client.Address) {
		return r.nameless(u.Client), nil
	}
	svc := r.serviceAt[u.Service]
	namespace, _, _ := strings.Cut(u.Service, "/")
	switch {
	case u.Service == seen.APIService && from != nil:
		return r.lineByID()[apiTarget].of(from), from
	case u.Service == seen.APIService:
		return only(nil), nil // no policy applies to either end
	case svc != nil:
		return r.throughService(u, from, svc), from
	case u.Service != "" && !r.asIs && r.inhabited[namespace] && (u.to == nil || !u.to.guest):
		return lost("Service %s is not in the input", u.Service), from
	case u.Server == seen.End{}:
		return unsure("Service %s is not in the input, and the recording does not name its endpoint", u.Service), from
	}
	return r.direct(u, from), from
}

func (r *replay) absent(e seen.End) *outcome {
	return unsure("%s is not in the input, and the recording does not have its labels. Add its manifest, or the "+
		"cluster with --context", e)
}

func (r *replay) nameless(e seen.End) *outcome {
	return unsure("%s is in the network of the Pods, and the recording does not say which Pod had it", e)
}

// portFor returns the port of a Service that a use has dialled, or nil.
func (svc *service) portFor(u *use) *servicePort {
	for _, sp := range svc.ports {
		leads := slices.ContainsFunc(sp.backends(), func(b backend) bool { return b.port == u.port() })
		if string(sp.port.Protocol) == u.Protocol &&
			(uint16(sp.port.Port) == u.ServicePort || u.ServicePort == 0 && (leads || len(svc.ports) == 1)) {
			return sp
		}
	}
	return nil
}

// isNameOnly reports whether a Service has no address that the simulated agents serve.
func (svc *service) isNameOnly() bool { return len(svc.lines) == 1 && svc.lines[0].port.protocol == "" }

// throughService dials every endpoint of a Service, because the next connection may be led to any of them.
func (r *replay) throughService(u *use, from *client, svc *service) *outcome {
	sp := svc.portFor(u)
	switch {
	case sp == nil:
		return lost("%s has no port %s", svc.id, single(u.ServicePort, corev1.Protocol(u.Protocol)))
	case svc.isNameOnly() && u.Port == u.ServicePort && len(svc.lines[0].backends) > 0:
		return r.direct(u, from)
	case svc.isNameOnly():
		return unsure("%s has no ClusterIP that Towtank serves, so its name leads to other addresses", svc.id)
	}
	if doubt := r.redirected(u, sp); doubt != nil {
		return doubt
	}
	if closed := r.closedEntry(u, sp); closed != nil {
		return closed
	}
	switch {
	case from != nil:
		return svc.lines[sp.index].of(from)
	case u.Client.IsNode() || r.isGateway(u.Client.Address):
		if why := r.leadsNowhere(sp); why != nil && len(sp.at) == 0 {
			return only(why)
		}
		stays := u.Local && ptr.Deref(sp.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
		each := []*outcome{only(nil)}
		for _, b := range sp.backends() {
			if each = append(each, r.notListening(b.of, b.port)); !stays {
				each = append(each, r.fromAddress(u.Client, b.of, b.port))
			}
		}
		return sum(each)
	}
	blocks := []networks{sourceRanges(svc.Service)}
	for _, b := range sp.backends() {
		blocks = append(blocks, r.networksFor(b.of, ingress)...)
	}
	x, ok := r.outsiderLike(u.Client.Address, blocks)
	if !ok {
		return r.noSuchAddress(u.Client.Address)
	}
	if o := r.fromOutside(entering{sp, x}, &line{}); o.tried > 0 {
		return o
	}
	return lost("%s has no node port, load balancer or external IP for clients outside the cluster", svc.id)
}

// redirected returns a doubt if a Service port may no longer lead to the process that answered a use, or else nil.
func (r *replay) redirected(u *use, sp *servicePort) *outcome {
	backends := sp.backends()
	if r.asIs || u.to == nil || u.to.name == "" || len(backends) == 0 {
		return nil
	}
	i := slices.IndexFunc(backends, func(b backend) bool { return b.of.name == u.to.name })
	switch {
	case i < 0:
		return unsure("%s no longer leads to %s. It leads to %s", sp.id, u.Server, backends[0].of.id)
	case backends[i].port != u.port() && r.undeclared(backends[i].of.pods[0]):
		return unsure("%s answered on port %d, and declares no port. If it now listens on %d, declare that port",
			u.Server, u.Port, backends[i].port.first)
	}
	return nil
}

// closedEntry returns the loss of the way by which an outside client entered a Service, or nil if it is still there.
func (r *replay) closedEntry(u *use, sp *servicePort) *outcome {
	switch number := int32(u.Entry.Port()); {
	case !u.Entry.IsValid(), slices.Contains(addresses(sp.Spec.ClusterIPs), u.Entry.Addr()):
	case number != sp.port.Port:
		if sp.port.NodePort == 0 || r.givesNodePort(sp) && sp.port.NodePort != number {
			return lost("%s has no node port %d", sp.id, number)
		}
	case sp.port.NodePort == number, slices.Contains(addresses(sp.Spec.ExternalIPs), u.Entry.Addr()):
	case sp.Spec.Type != corev1.ServiceTypeLoadBalancer:
		return lost("%s has no load balancer, and no external IP %s", sp.id, u.Entry.Addr())
	}
	return nil
}

// direct dials the server of a use without a Service.
func (r *replay) direct(u *use, from *client) *outcome {
	if u.to == nil {
		switch {
		case !u.Server.IsNode() && r.isPodAddress(u.Server.Address):
			return r.nameless(u.Server)
		case from == nil:
			return only(nil) // no policy applies to either end
		}
		return r.toHost(from, u)
	}
	w := r.byName[u.to.name]
	switch {
	case !r.asIs && r.inhabited[u.Server.Namespace] && (w == nil || u.to.guest):
		return lost("%s is not in the input. If it is deployed separately, add its manifest, or the cluster with "+
			"--context", u.Server)
	case w == nil && u.isProbe:
		return only(nil)
	case w == nil:
		return r.absent(u.Server)
	case len(r.running(w)) == 0:
		return lost("No Pod of %s runs", w.id)
	}
	each := []*outcome{r.notListening(w, u.port())}
	switch {
	case u.isProbe:
		each = append(each, only(nil))
	case from == nil:
		each = append(each, r.fromAddress(u.Client, w, u.port()))
	case !recording.HasPorts(u.Protocol):
		for _, p := range r.running(w) {
			each = append(each, r.ping(from.workload, p.addresses...))
		}
	default:
		each = append(each, r.podLineFor(w, u.port()).of(from), r.hiddenService(u, from))
	}
	return sum(each)
}

func (r *replay) running(w *workload) []*pod {
	return slices.DeleteFunc(slices.Clone(w.pods),
		func(p *pod) bool { return len(p.addresses) == 0 || r.unknown[p.node] != "" })
}

// notListening is the doubt about a port that a workload does not declare although it declares others, or nil.
func (r *replay) notListening(w *workload, port ports) *outcome {
	p := w.pods[0]
	if r.asIs || !recording.HasPorts(string(port.protocol)) || len(p.ports) == 0 || r.undeclared(p) ||
		serves(p, port.first, port.protocol) || r.listening[listener{w.name, port}] {
		return nil
	}
	return unsure("%s declares other ports than %s. If it still listens there, declare that port too", w.id, port)
}

// hiddenService returns the failure of a Service that the client has probably dialled, if the recording would not say
// so. Otherwise it returns nil.
func (r *replay) hiddenService(u *use, from *client) *outcome {
	if !r.rec.HidesServices || u.Service != "" || r.asIs {
		return nil
	}
	for _, name := range sorted(r.serviceAt) {
		svc := r.serviceAt[name]
		if svc.Namespace != u.Server.Namespace || svc.isNameOnly() {
			continue
		}
		for i, sp := range svc.ports {
			likely := sp.port.TargetPort.IntValue() == int(u.Port) || name == u.to.name ||
				slices.ContainsFunc(sp.pods, func(p *pod) bool { return p.of.name == u.to.name })
			if o := svc.lines[i].of(from); likely && o != nil && o.broken {
				why := o.why(from)[0].text()
				return unsure("The client may have used %s, which fails: %s", svc.lines[i].target, why)
			}
		}
	}
	return nil
}

// podLineFor returns the facts about a port of a workload. It dials the port if the table has not.
func (r *replay) podLineFor(w *workload, port ports) *line {
	pods := r.running(w)
	for _, l := range w.lines {
		all := !slices.ContainsFunc(pods, func(p *pod) bool { return !serves(p, port.first, port.protocol) })
		if l.port == port && all && len(pods) == len(w.pods) {
			return l
		}
	}
	return r.extraLine(w.name+" "+port.String(), func(l *line) {
		own := w.lines
		l.workload, l.port, l.dialled, l.undeclared = w, port, port, true
		r.podLine(l, pods)
		w.lines = own
	})
}

// extraLine dials a target once, and keeps its line out of the table.
func (r *replay) extraLine(id string, dial func(*line)) *line {
	if r.extra[id] == nil {
		lines := r.lines
		r.extra[id] = &line{}
		dial(r.extra[id])
		r.lines = lines
	}
	return r.extra[id]
}

// ping dials with ICMP, which policies treat like every protocol without ports.
func (r *replay) ping(from *workload, to ...netip.Addr) *outcome {
	o := &outcome{}
	for _, p := range from.clients {
		for _, ip := range to {
			if p.hasFamily(ip) {
				r.echo(o, p, sim.Flow{From: p.source, To: ip})
			}
		}
	}
	return o
}

func (r *replay) echo(o *outcome, from *pod, f sim.Flow) {
	if f.Proto = packet.ProtoICMP; f.To.Is6() {
		f.Proto = packet.ProtoICMPv6
	}
	for _, b := range r.dial(f) {
		why := r.stopped(f, b)
		if why == nil && b.Verdict != sim.OK {
			why = because(Unknown, "A ping gets no answer in the simulation")
		}
		r.record(o, attempt{from: from, flow: f, Branch: b, why: why})
	}
}

// networksFor returns the networks of each rule that applies to a workload in one direction.
func (r *replay) networksFor(w *workload, d direction) (out []networks) {
	for _, p := range r.index.all {
		subjects := r.members(p.subject)
		if !slices.ContainsFunc(w.pods, func(own *pod) bool { return subjects.has(own.index) }) {
			continue
		}
		for _, rule := range p.rules[d] {
			if len(rule.networks) > 0 {
				out = append(out, rule.networks)
			}
		}
	}
	return out
}

// alikeIn reports whether all of some rules treat two addresses alike.
func alikeIn(rules []networks, a, b netip.Addr) bool {
	return !slices.ContainsFunc(rules, func(n networks) bool { return n.contains(a) != n.contains(b) })
}

// regionLike returns a region that the rules treat like an address, or nil. The simulation has no host with the
// address itself. A region of the same family comes first.
func (r *replay) regionLike(a netip.Addr, rules []networks) (found *region) {
	for _, region := range r.regions {
		if r.internet != nil && r.internet.Netns().HasAddress(region.addr) && alikeIn(rules, a, region.addr) {
			if region.addr.Is6() == a.Is6() {
				return region
			}
			found = cmp.Or(found, region)
		}
	}
	return found
}

func (r *replay) outsiderLike(a netip.Addr, rules []networks) (outsider, bool) {
	region := r.regionLike(a, rules)
	if region == nil {
		return outsider{}, false
	}
	x := outsider{host: r.internet}
	x.bind[familyOf(region.addr)] = region.addr
	return x, true
}

func (r *replay) noSuchAddress(a netip.Addr) *outcome {
	return unsure("A rule names %s, and the simulation has no machine with such an address. %s", a, addNodes)
}

func gateway(n *sim.Node, v6 bool) netip.Addr {
	for _, network := range n.PodCIDRs() {
		if network.Addr().Is6() == v6 {
			return network.Addr().Next()
		}
	}
	return netip.Addr{}
}

// fromAddress dials a workload from a node or an outside host. Ingress rules see only the address, so any machine will
// do that they treat alike.
func (r *replay) fromAddress(client seen.End, w *workload, port ports) *outcome {
	rules, o := r.networksFor(w, ingress), &outcome{}
	x, outside := r.outsiderLike(client.Address, rules)
	for _, p := range r.running(w) {
		to := p.addresses[max(0, slices.IndexFunc(p.addresses,
			func(a netip.Addr) bool { return a.Is6() == client.Address.Is6() }))]
		var f sim.Flow
		var from lang.Address
		ok := false
		if outside {
			f, from, ok = x.flow(r.cluster, to)
			f.Next = r.world.Node(p.node)
		}
		for _, n := range r.nodes {
			if !ok && n.Name() != p.node && alikeIn(rules, client.Address, gateway(n, to.Is6())) {
				f, from, ok = sim.Flow{From: r.world.NodeSource(n), To: to}, lang.Address{Kind: lang.AddrNode,
					Node: ref(n)}, true
			}
		}
		switch {
		case !ok && client.Node == p.node, p.kind.hostNetwork:
			o.add(nil, lang.Probe{}, "")
		case !ok:
			return r.noSuchAddress(client.Address)
		case !recording.HasPorts(string(port.protocol)):
			r.echo(o, nil, f)
		default:
			d := destination{at: netip.AddrPortFrom(to, port.first), protocol: port.protocol}
			r.record(o, r.dialPod(f, from, p, d))
		}
	}
	return o
}

// toHost dials a node or an outside host from a workload. It goes by the recorded name if the workload has a rule for
// that name. Otherwise the answer of DNS would change nothing, and withoutDNS tests the lookup.
func (r *replay) toHost(from *client, u *use) *outcome {
	subjects := r.allowedName(u.name())
	hasRule := func(p *pod) bool { return subjects.has(p.index) }
	if u.name() == "" || !slices.ContainsFunc(from.workload.clients, hasRule) {
		return r.toAddress(from, u)
	}
	d := r.asked.seenDomains[seenName{u.name(), u.Server.Address}]
	if d == nil {
		if o := r.toAddress(from, u); o.level() == allWays {
			return o
		}
		return unsure("Rules name both %s and its address %s, and the simulation has no other address that they "+
			"treat alike", u.name(), u.Server.Address)
	}
	return r.extraLine(fmt.Sprint(from.id, " ", d.addrs, " ", u.port()), func(l *line) {
		var each []*outcome
		for _, p := range from.workload.clients {
			each = append(each, r.dialDomain(p, d, u.port(), func(o *outcome, a netip.Addr) {
				if recording.HasPorts(u.Protocol) {
					r.leave(o, p, destination{at: netip.AddrPortFrom(a, u.Port), protocol: u.port().protocol}, false)
				} else {
					r.echo(o, p, sim.Flow{From: p.source, To: a})
				}
			}))
		}
		l.add(from, sum(each))
	}).of(from)
}

// toAddress dials a node or an outside host from a workload.
func (r *replay) toAddress(from *client, u *use) *outcome {
	to := u.Server.Address
	real := slices.ContainsFunc(r.nodes, func(n *sim.Node) bool {
		return n.Transport(to.Is6()) == to && slices.Contains(r.Plan.Addresses["Node "+n.Name()], to) ||
			gateway(n, to.Is6()) == to && r.Plan.PodNetworks != nil
	})
	if !real {
		rules := r.networksFor(from.workload, egress)
		namesNodes := slices.ContainsFunc(r.index.toAddresses, func(x *exitRule) bool { return x.nodes })
		region := r.regionLike(to, rules)
		if region == nil || namesNodes && u.Server.IsNode() {
			return r.noSuchAddress(to)
		}
		to = region.addr
	}
	if !recording.HasPorts(u.Protocol) {
		return r.ping(from.workload, to)
	}
	d := destination{at: netip.AddrPortFrom(to, u.Port), protocol: corev1.Protocol(u.Protocol)}
	return r.extraLine(fmt.Sprint(d), func(l *line) { r.dialOut(l, d) }).of(from)
}
