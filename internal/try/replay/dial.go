package replay

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/facts"
	"towtank/internal/try/format"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/paths"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
	"towtank/lib/lists"
)

// lostOutcome returns the outcome of one failed connection. The arguments format the reason, as in fmt.Sprintf. No
// packet is sent.
func lostOutcome(format string, a ...any) *facts.Outcome {
	return facts.Only(facts.Because(facts.Unreached, format, a...))
}

// unknownOutcome returns the outcome of a connection whose result is unknown for the given reason.
func unknownOutcome(format string, a ...any) *facts.Outcome {
	return facts.Only(facts.Because(facts.Unknown, format, a...))
}

// dialRecorded replays the recorded connection u in the simulation, and returns its outcome. It also returns the
// simulated client, or nil if the client is not a simulated workload.
func (r *replayer) dialRecorded(u *recordedConnection) (*facts.Outcome, *model.Client) {
	var from *model.Client
	if u.from != nil {
		w := r.workloadsByName[u.from.name]
		if u.from == u.to && u.from.replica != nil {
			w = r.workloadsByName[u.from.replica.ID()]
		}
		switch {
		case len(u.from.renameCandidates) > 0:
			return unknownOutcome("%s is not in the input, and may have been renamed to %s", u.Client,
				strings.Join(u.from.renameCandidates[:min(len(u.from.renameCandidates), format.MaxCited)], " or ")), nil
		case w == nil:
			return r.absentWorkloadOutcome(u.Client), nil
		case w.Client == nil:
			return unknownOutcome("No Pod of %s runs in the simulation", w.ID), nil
		}
		from = w.Client
	} else if !u.Client.IsNode() && r.isPodAddress(u.Client.Address) {
		return r.unknownPodOutcome(u.Client), nil
	}
	svc := r.Facts.ServiceAt[u.Service]
	namespace, _, _ := strings.Cut(u.Service, "/")
	switch {
	case u.Service == flowrecord.APIService && from != nil:
		return r.Facts.ByID[facts.APITarget].Of(from), from
	case u.Service == flowrecord.APIService:
		return facts.Only(nil), nil // no policy applies to either end
	case svc != nil:
		return r.dialService(u, from, svc), from
	case u.Service != "" && !r.inputIsCurrent && r.namespaceHasWorkloads[namespace] && (u.to == nil || !u.to.isStandIn):
		return lostOutcome("Service %s is not in the input", u.Service), from
	case u.Server == flowrecord.End{}:
		const reason = "Service %s is not in the input, and the recording does not name its endpoint"
		return unknownOutcome(reason, u.Service), from
	}
	return r.dialDirect(u, from), from
}

func (r *replayer) absentWorkloadOutcome(e flowrecord.End) *facts.Outcome {
	return unknownOutcome("%s is not in the input, and the recording does not have its labels. "+
		"Add its manifest, or the cluster with --context", e)
}

func (r *replayer) unknownPodOutcome(e flowrecord.End) *facts.Outcome {
	return unknownOutcome("%s is in the network of the Pods, and the recording does not say which Pod had it", e)
}

// dialService replays the recorded connection u through the Service svc, and returns its outcome. It tests every
// endpoint of the Service port, because the next connection may go to any of them. The parameter from is the simulated
// client, or nil if the recorded client is not a Pod.
func (r *replayer) dialService(u *recordedConnection, from *model.Client, svc *facts.Service) *facts.Outcome {
	sp := u.portOf(svc)
	switch {
	case sp == nil:
		return lostOutcome("%s has no port %s", svc.ID, policy.Port(u.ServicePort, corev1.Protocol(u.Protocol)))
	case svc.IsNameOnly() && u.Port == u.ServicePort && len(svc.Lines[0].Backends) > 0:
		return r.dialDirect(u, from)
	case svc.IsNameOnly():
		return unknownOutcome("%s has no ClusterIP that Towtank serves, so its name leads to other addresses", svc.ID)
	}
	if doubt := r.checkBackendChanged(u, sp); doubt != nil {
		return doubt
	}
	if closed := r.checkEntryPoint(u, sp); closed != nil {
		return closed
	}
	switch {
	case from != nil:
		return svc.Lines[sp.Index].Of(from)
	case u.Client.IsNode() || r.isGateway(u.Client.Address):
		if why := r.UnreachableCause(sp); why != nil && len(sp.At) == 0 {
			return facts.Only(why)
		}
		stays := u.Local && ptr.Deref(sp.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
		each := []*facts.Outcome{facts.Only(nil)}
		for _, b := range sp.Backends() {
			each = append(each, r.checkListening(b.Of, b.Port))
			if !stays {
				each = append(each, r.fromAddress(u.Client, b.Of, b.Port))
			}
		}
		return facts.Sum(each)
	}
	if o := r.DialFromOutside(sp, u.Client.Address); o.Tried > 0 {
		return o
	}
	return lostOutcome("%s has no node port, load balancer or external IP for clients outside the cluster", svc.ID)
}

// checkBackendChanged checks whether the Service port sp still leads to the workload and port that served the recorded
// connection u. If that may have changed, it returns an outcome with the verdict Unknown. Otherwise it returns nil.
func (r *replayer) checkBackendChanged(u *recordedConnection, sp *facts.ServicePort) *facts.Outcome {
	backends := sp.Backends()
	if r.inputIsCurrent || u.to == nil || u.to.name == "" || len(backends) == 0 {
		return nil
	}
	i := slices.IndexFunc(backends, func(b facts.Backend) bool { return b.Of.Name == u.to.name })
	switch {
	case i < 0:
		return unknownOutcome("%s no longer leads to %s. It leads to %s", sp.ID, u.Server, backends[0].Of.ID)
	case backends[i].Port != u.port() && backends[i].Of.Pods[0].Input.HasAssumedPorts:
		return unknownOutcome("%s answered on port %d, and declares no port. "+
			"If it now listens on %d, declare that port", u.Server, u.Port, backends[i].Port.First)
	}
	return nil
}

// checkEntryPoint checks whether the Service port sp still has the node port, load balancer or external IP that the
// recorded connection u used. If not, it returns a failed outcome. Otherwise it returns nil.
func (r *replayer) checkEntryPoint(u *recordedConnection, sp *facts.ServicePort) *facts.Outcome {
	switch number := int32(u.Entry.Port()); {
	case !u.Entry.IsValid(), slices.Contains(model.Addresses(sp.Spec.ClusterIPs), u.Entry.Addr()):
	case number != sp.Port.Port:
		if sp.Port.NodePort == 0 || (r.HasExplicitNodePort(sp) && sp.Port.NodePort != number) {
			return lostOutcome("%s has no node port %d", sp.ID, number)
		}
	case sp.Port.NodePort == number, slices.Contains(model.Addresses(sp.Spec.ExternalIPs), u.Entry.Addr()):
	case sp.Spec.Type != corev1.ServiceTypeLoadBalancer:
		return lostOutcome("%s has no load balancer, and no external IP %s", sp.ID, u.Entry.Addr())
	}
	return nil
}

// dialDirect replays the recorded connection u straight to its recorded server, without a Service, and returns its
// outcome. The parameter from is the simulated client, or nil if the recorded client is not a Pod.
func (r *replayer) dialDirect(u *recordedConnection, from *model.Client) *facts.Outcome {
	if u.to == nil {
		switch {
		case !u.Server.IsNode() && r.isPodAddress(u.Server.Address):
			return r.unknownPodOutcome(u.Server)
		case from == nil:
			return facts.Only(nil) // no policy applies to either end
		}
		return r.dialHost(from, u)
	}
	w := r.workloadsByName[u.to.name]
	switch {
	case !r.inputIsCurrent && r.namespaceHasWorkloads[u.Server.Namespace] && (w == nil || u.to.isStandIn):
		return lostOutcome("%s is not in the input. If it is deployed separately, add its manifest, "+
			"or the cluster with --context", u.Server)
	case w == nil && u.isKubeletProbe:
		return facts.Only(nil)
	case w == nil:
		return r.absentWorkloadOutcome(u.Server)
	case len(r.runningPods(w)) == 0:
		return lostOutcome("No Pod of %s runs", w.ID)
	}
	each := []*facts.Outcome{r.checkListening(w, u.port())}
	switch {
	case u.isKubeletProbe:
		each = append(each, facts.Only(nil))
	case from == nil:
		each = append(each, r.fromAddress(u.Client, w, u.port()))
	default:
		each = append(each, r.dialWorkload(from, w, u.port()), r.checkHiddenService(u, from))
	}
	return facts.Sum(each)
}

func (r *replayer) runningPods(w *model.Workload) []*model.Pod {
	return slices.DeleteFunc(slices.Clone(w.Pods),
		func(p *model.Pod) bool { return len(p.Addresses) == 0 || r.Cluster.Unknown[p.Node] != "" })
}

// checkListening returns an outcome with the verdict Unknown if the workload w may no longer listen on the given
// recorded port, and otherwise nil. The port is in doubt only if the manifests are a proposed change, and declare ports
// for w but not this one. A port that r.Listening marks as open is not in doubt.
func (r *replayer) checkListening(w *model.Workload, port policy.PortRange) *facts.Outcome {
	p := w.Pods[0]
	if r.inputIsCurrent || !recording.HasPorts(string(port.Protocol)) || len(p.Ports) == 0 || p.Input.HasAssumedPorts ||
		model.Serves(p, port.First, port.Protocol) || r.Listening[paths.Listener{Workload: w.Name, Port: port}] {
		return nil
	}
	return unknownOutcome("%s declares other ports than %s. If it still listens there, declare that port too",
		w.ID, port)
}

// checkHiddenService returns an outcome with the verdict Unknown if the recorded connection u may have gone through a
// Service that fails in the simulation. Otherwise it returns nil. The parameter from is the simulated client.
//
// The check applies only to a proposed change, and only to recordings that may omit a connection's Service, such as
// Hubble's. The Service is guessed from its target port, its name and its Pods.
func (r *replayer) checkHiddenService(u *recordedConnection, from *model.Client) *facts.Outcome {
	if !r.rec.HidesServices || u.Service != "" || r.inputIsCurrent {
		return nil
	}
	for _, name := range lists.SortedKeys(r.Facts.ServiceAt) {
		svc := r.Facts.ServiceAt[name]
		if svc.Namespace != u.Server.Namespace || svc.IsNameOnly() {
			continue
		}
		for i, sp := range svc.Ports {
			likely := sp.Port.TargetPort.IntValue() == int(u.Port) || name == u.to.name ||
				slices.ContainsFunc(sp.Pods, func(p *model.Pod) bool { return p.Of.Name == u.to.name })
			if o := svc.Lines[i].Of(from); likely && o != nil && o.Broken {
				why := o.Why(from)[0].Text()
				return unknownOutcome("The client may have used %s, which fails: %s", svc.Lines[i].Target, why)
			}
		}
	}
	return nil
}

// dialWorkload returns the outcome of connections from a simulated client (the parameter from) to one port of each
// running Pod of the workload w. It reuses the result in r.Facts if that already covers the port on those Pods.
func (r *replayer) dialWorkload(from *model.Client, w *model.Workload, port policy.PortRange) *facts.Outcome {
	pods := r.runningPods(w)
	o := &facts.Outcome{}
	lacks := func(p *model.Pod) bool { return !model.Serves(p, port.First, port.Protocol) }
	for _, l := range r.Facts.LinesOf[w] {
		if l.Port == port && len(pods) == len(w.Pods) && !slices.ContainsFunc(pods, lacks) {
			return l.Of(from)
		}
	}
	l := &facts.Line{Dialled: port, Undeclared: true}
	for _, p := range from.Workload.Clients {
		for _, server := range pods {
			r.Connect(o, p, server, l)
		}
	}
	return o
}

// fromAddress returns the outcome of connections from a client that is not a Pod, but a node or an outside host. The
// connections go to the given port of each running Pod of the workload w. fromAddress evaluates the policies, and sends
// no simulated packet.
func (r *replayer) fromAddress(client flowrecord.End, w *model.Workload, port policy.PortRange) *facts.Outcome {
	o := &facts.Outcome{}
	for _, p := range r.runningPods(w) {
		to := p.At(cmp.Or(model.OfFamily(p.Addresses, policy.Family(client.Address)), p.Addresses[0]), port)
		r.Compute(o, judge.Link{From: model.End{StandsFor: client.Address}, To: to, Local: client.Node == p.Node &&
			len(r.Nodes) == 1})
	}
	return o
}

// dialHost replays the recorded connection u to a node or an outside host, and returns its outcome. It simulates the
// DNS lookup of the recorded domain name only if a policy of the client has a rule for that name. Without such a rule,
// the DNS response does not affect the verdict. blockedDNSClients checks separately whether the client can reach DNS.
func (r *replayer) dialHost(from *model.Client, u *recordedConnection) *facts.Outcome {
	to := model.Destination{End: r.StandIn(u.Server.Address), Port: u.Port, Protocol: corev1.Protocol(u.Protocol)}
	if r.isGateway(u.Server.Address) && r.Cluster.GatewayOf[u.Server.Address] != "" {
		to.End = model.End{Addr: u.Server.Address}
	}
	namesNodes := func(x *model.EgressRule) bool { return len(x.Nodes) > 0 }
	if u.Server.IsNode() && to.StandsFor.IsValid() && slices.ContainsFunc(r.Cluster.ToAddresses, namesNodes) {
		return unknownOutcome("A rule names %s, and the simulation has no machine with such an address. %s",
			u.Server.Address, judge.AddNodes)
	}
	var each []*facts.Outcome
	for _, p := range from.Workload.Clients {
		o := &facts.Outcome{}
		switch {
		case u.domainName() != "" && r.Zones.PodsWithRuleFor(u.domainName()).Has(p.Index):
			d := &names.Domain{Entry: u.domainName(), Host: u.domainName(), Addrs: []netip.Addr{u.Server.Address}}
			o = r.WithLookup(p, d, u.port(), func(o *facts.Outcome, answered bool) {
				k := r.Judge.LinkOf(p, to)
				if answered {
					k.Names = []string{d.Host}
				}
				r.Compute(o, k)
			})
		case recording.HasPorts(u.Protocol) && p.HasFamily(to.Addr):
			r.DialOutside(o, p, to, false)
		default:
			r.Compute(o, r.Judge.LinkOf(p, to))
		}
		each = append(each, o)
	}
	return facts.Sum(each)
}
