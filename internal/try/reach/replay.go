package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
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
func (svc *service) isNameOnly() bool { return len(svc.lines) == 1 && svc.lines[0].port.Protocol == "" }

// throughService dials every endpoint of a Service, because the next connection may be led to any of them.
func (r *replay) throughService(u *use, from *client, svc *service) *outcome {
	sp := svc.portFor(u)
	switch {
	case sp == nil:
		return lost("%s has no port %s", svc.id, policy.Port(u.ServicePort, corev1.Protocol(u.Protocol)))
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
	if o := r.fromOutside(entering{sp, r.outsiderAt(u.Client.Address)}, &line{}); o.tried > 0 {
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
			u.Server, u.Port, backends[i].port.First)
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
	default:
		each = append(each, r.toWorkload(from, w, u.port()), r.hiddenService(u, from))
	}
	return sum(each)
}

func (r *replay) running(w *workload) []*pod {
	return slices.DeleteFunc(slices.Clone(w.pods),
		func(p *pod) bool { return len(p.addresses) == 0 || r.unknown[p.node] != "" })
}

// notListening is the doubt about a port that a workload does not declare although it declares others, or nil.
func (r *replay) notListening(w *workload, port policy.PortRange) *outcome {
	p := w.pods[0]
	if r.asIs || !recording.HasPorts(string(port.Protocol)) || len(p.ports) == 0 || r.undeclared(p) ||
		serves(p, port.First, port.Protocol) || r.listening[listener{w.name, port}] {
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

// toWorkload returns what becomes of the connections of a workload to a port of another one.
func (r *replay) toWorkload(from *client, w *workload, port policy.PortRange) *outcome {
	pods, o := r.running(w), &outcome{}
	lacks := func(p *pod) bool { return !serves(p, port.First, port.Protocol) }
	for _, l := range w.lines {
		if l.port == port && len(pods) == len(w.pods) && !slices.ContainsFunc(pods, lacks) {
			return l.of(from)
		}
	}
	l := &line{dialled: port, undeclared: true}
	for _, p := range from.workload.clients {
		for _, server := range pods {
			r.connect(o, p, server, l)
		}
	}
	return o
}

// fromAddress returns what policies make of the connections from a node or an outside host to a workload.
func (r *replay) fromAddress(client seen.End, w *workload, port policy.PortRange) *outcome {
	o := &outcome{}
	for _, p := range r.running(w) {
		to := p.at(cmp.Or(ofFamily(p.addresses, policy.Family(client.Address)), p.addresses[0]), port)
		r.compute(o, link{from: end{standsFor: client.Address}, to: to, local: client.Node == p.node && len(r.nodes) == 1})
	}
	return o
}

// toHost returns what becomes of the connections from a workload to a node or an outside host. It goes by the recorded
// name if the workload has a rule for that name. Otherwise the answer of DNS would change nothing, and withoutDNS
// tests the lookup.
func (r *replay) toHost(from *client, u *use) *outcome {
	to := destination{r.standIn(u.Server.Address), u.Port, corev1.Protocol(u.Protocol)}
	if r.isGateway(u.Server.Address) && r.gatewayOf[u.Server.Address] != "" {
		to.end = end{addr: u.Server.Address}
	}
	namesNodes := func(x *exitRule) bool { return len(x.Nodes) > 0 }
	if u.Server.IsNode() && to.standsFor.IsValid() && slices.ContainsFunc(r.index.toAddresses, namesNodes) {
		return unsure("A rule names %s, and the simulation has no machine with such an address. %s", u.Server.Address,
			addNodes)
	}
	var each []*outcome
	for _, p := range from.workload.clients {
		o := &outcome{}
		switch {
		case u.name() != "" && r.allowedName(u.name()).has(p.index):
			d := &domain{entry: u.name(), host: u.name(), addrs: []netip.Addr{u.Server.Address}}
			o = r.withLookup(p, d, u.port(), func(o *outcome, answered bool) {
				k := r.linkOf(p, to)
				if answered {
					k.names = []string{d.host}
				}
				r.compute(o, k)
			})
		case recording.HasPorts(u.Protocol) && p.hasFamily(to.addr):
			r.leave(o, p, to, false)
		default:
			r.compute(o, r.linkOf(p, to))
		}
		each = append(each, o)
	}
	return sum(each)
}
