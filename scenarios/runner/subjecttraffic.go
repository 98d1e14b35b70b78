package runner

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// dialled describes the packets that one step has sent.
type dialled struct {
	from    lang.Address
	to      lang.Target
	flow    Flow
	results []sim.Result
}

func (d *dialled) count(is func(sim.Result) bool) (n int) {
	for _, res := range d.results {
		if is(res) {
			n++
		}
	}
	return n
}

func hasArrived(res sim.Result) bool { return res.Arrived }

func isLost(res sim.Result) bool { return res.Verdict != sim.OK }

// checkSubject reports why the expectation e of the step s says nothing about the packets d. e may be nil.
func (x *subjects) checkSubject(s *Step, d dialled, e *lang.Expect) {
	if x == nil {
		return
	}
	x.recordResults(d)
	if e == nil {
		return
	}
	x.selectors.ChecksTraffic = true
	x.checkReachable(d)
	x.checkNames(e, s.Outcome == Fail)
	if e.Want() == "" && d.count(hasArrived) == 0 {
		x.Lacks(subject.NothingArrived.Textf("nothing arrived, so the expectation was compared with no packet"))
	}
	if e.Sticky && len(d.results) == 1 {
		x.Lacks(subject.OneConnection.Textf("there was only one connection, so sticky compared nothing"))
	}
}

func (x *subjects) recordResults(d dialled) {
	x.losses += d.count(isLost)
	if d.count(hasArrived) > 0 {
		x.history.AddAddresses(d.flow.To)
	}
}

// checkReachable reports packets that could not have arrived, whatever the network does: either none was sent, or
// nothing has their destination.
func (x *subjects) checkReachable(d dialled) {
	if d.count(isLost) < len(d.results) || d.count(hasArrived) > 0 {
		return
	}
	if why := x.whyUnsent(d); why != "" {
		x.Lacks(subject.NotSent.Textf("no packet was sent: %s", why))
		return
	}
	x.Lacks(x.whyOff(d))
	ip := d.flow.To
	if d.to.Kind != lang.AddrIP || x.history.HadAddress(ip) || len(x.tank.Holders(ip)) > 0 {
		return
	}
	// A file may be about a refusal, or about an unused ClusterIP. A Go test has Experience for that.
	isClusterIP := slices.ContainsFunc(x.fileOpts.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
	if x.Caller == nil && (isClusterIP || d.results[0].Verdict == sim.Reject) {
		return
	}
	if x.explainer.denial(d.from, d.to, d.flow).Sure > 0 {
		return // the address may stand for a host on the internet
	}
	x.recordMachines()
	f := subject.UnknownAddress.Textf("no Pod, Service, node or external host has had the address %s, so it cannot reply",
		ip)
	x.Later(f.Unless(func() bool { return x.history.HadAddress(ip) }))
}

// whyOff reports packets that did not arrive because one end is off. For a server, that is a fair test of an outage,
// unless a policy should have denied the packets.
func (x *subjects) whyOff(d dialled) subject.Finding {
	isOff := func(node string) bool { return node != "" && x.conditions.IsOff(node) }
	if client, isPod := x.resolver.disambiguate(d.from).Pod(); isPod && isOff(x.explainer.nodeOf(client.String())) {
		return subject.NodeIsOff.Textf("the client is on %s, which is off", x.explainer.nodeOf(client.String()))
	}
	if !x.conditions.HasNodeOff() || d.results[0].Cause == sim.CauseDenied {
		return subject.Finding{}
	}
	nodes := x.serverNodes(d.to.Address)
	runs := func(node string) bool { return !isOff(node) }
	if len(nodes) == 0 || slices.ContainsFunc(nodes, runs) || x.explainer.denial(d.from, d.to, d.flow).Sure == 0 {
		return subject.Finding{}
	}
	return subject.NodeIsOff.Textf("the server is on %s, which is off, so no policy had to drop the packet", nodes[0])
}

// serverNodes returns the node of a Pod, or the nodes of a Service's endpoints.
func (x *subjects) serverNodes(a lang.Address) (nodes []string) {
	if pod, isPod := x.resolver.disambiguate(a).Pod(); isPod {
		return []string{x.explainer.nodeOf(pod.String())}
	}
	for _, o := range x.resolver.list(kube.KindEndpointSlice) {
		slice := o.(*discoveryv1.EndpointSlice)
		if slice.Namespace == a.Namespace && slice.Labels[discoveryv1.LabelServiceName] == a.Name {
			for _, e := range slice.Endpoints {
				nodes = append(nodes, ptr.Deref(e.NodeName, ""))
			}
		}
	}
	return nodes
}

// whyUnsent explains why none of the packets d was sent. It returns "" if one was.
func (x *subjects) whyUnsent(d dialled) string {
	_, isFromPod := x.resolver.disambiguate(d.from).Pod()
	switch {
	case !d.flow.To.IsValid():
		return x.explainer.explainMissingAddress(d.to.Address).Text
	case d.count(func(res sim.Result) bool { return res.Cause.Unsent() }) < len(d.results):
		return ""
	case isFromPod && len(d.flow.From.Addrs) == 0:
		return x.explainer.explainMissingAddress(d.from).Text
	}
	return cmp.Or(d.results[0].Note, "the client does not run")
}

// checkNames reports the values of e that no packet could have matched. A term KEY=VALUE with such a value fails, so it
// matters only if the step has failed: a negated matcher then passes.
func (x *subjects) checkNames(e *lang.Expect, hasFailed bool) {
	backends := valuesOf(e.Backend, hasFailed)
	if hasFailed {
		backends = slices.Concat(backends, e.Backends)
	}
	for _, b := range backends {
		x.checkBackendName(b)
	}
	for _, a := range slices.Concat(valuesOf(e.Source, hasFailed), valuesOf(e.To, hasFailed)) {
		x.checkAddressName(a)
	}
	for _, n := range slices.Concat(valuesOf(e.Via, hasFailed), valuesOf(e.ReplyVia, hasFailed)) {
		_, isExternal := x.resolver.external(n.Name)
		_, err := x.resolver.node(n)
		if err != nil && !isExternal && !x.history.Had(kube.KindNode, n.Name) {
			x.Lacks(subject.NotComparable.Textf("cannot compare with %s: %v", n, err))
		}
	}
}

// valuesOf returns the values of a term KEY!=VALUE, or also of a term KEY=VALUE if all is set.
func valuesOf[T fmt.Stringer](m *lang.Match[T], all bool) []T {
	if m == nil || (!all && !m.Not) {
		return nil
	}
	return m.Of
}

func (x *subjects) checkBackendName(b lang.Endpoint) {
	a := x.resolver.disambiguate(b.Address)
	if a.Kind != lang.AddrPod {
		x.checkAddressName(a)
		return
	}
	// A backend is compared by its name, so a deleted Pod is a fair subject.
	x.Later(x.history.Exists(kube.KindPod, a.String()))
	if pod := x.resolver.pod(a.String()); pod != nil && b.Port != 0 && !mayListen(pod, b.Port) {
		x.Lacks(subject.NotComparable.Textf("the Pod %s does not listen on port %d", a, b.Port))
	}
}

// mayListen reports whether the Pod declares the port, uses it in a probe, or declares no ports at all.
func mayListen(pod *corev1.Pod, port uint16) bool {
	for _, c := range kube.Running(&pod.Spec) {
		if slices.ContainsFunc(kube.ContainerPorts(c), func(p kube.PodPort) bool { return p.Port == port }) {
			return true
		}
	}
	return !kube.DeclaresPorts(&pod.Spec)
}

func (x *subjects) checkAddressName(a lang.Address) {
	// The agents' virtual addresses are link-local. A Go test may compute an address that it excludes.
	if a.Kind == lang.AddrIP && !a.IP.IsLinkLocalUnicast() && x.Caller == nil {
		f := subject.UnknownAddress.Textf("nothing has ever had the address %s, so no packet could match it", a.IP)
		x.Later(f.Unless(func() bool { return x.history.HadAddress(a.IP) }))
	}
	_, err := x.resolver.addresses(a)
	if err == nil {
		return
	}
	a = x.resolver.disambiguate(a)
	switch a.Kind {
	case lang.AddrPod:
		x.Later(x.history.Exists(kube.KindPod, a.String()))
	case lang.AddrEgress:
		x.Later(x.history.Exists(kube.KindEgress, a.Name))
	case lang.AddrService, lang.AddrLB, lang.AddrNodePort:
		x.Later(x.history.Exists(kube.KindService, a.Namespace+"/"+a.Name))
	}
	x.Lacks(subject.NotComparable.Textf("cannot compare with %s: %v", a, err))
}

// checkLuck reports an expectation about the chosen endpoint that the result got has met only by the seed's choice.
func (x *subjects) checkLuck(s *Step, e *lang.Expect, got sim.Result, b flowBranches) {
	if x == nil || e == nil || s.Outcome == Fail || len(b.all) == 0 {
		return
	}
	differs := func(res sim.Result) bool {
		isOther := res.Backend != got.Backend || res.Port != got.Port
		return x.matcher.compare(e, res) != "" || (e.Sticky && isOther)
	}
	if !slices.ContainsFunc(b.all, func(branch sim.Branch) bool { return differs(branch.Result) }) {
		return
	}
	// Session affinity may choose among the branches by the client's address alone, which is no luck.
	var other sim.Result
	_ = x.tank.(simulator).Peek(func(probe func(sim.Flow) (sim.Result, error)) { // branchesOf has checked CanPeek
		for range luckAttempts * len(b.all) {
			if res, err := probe(b.flow); err == nil && res.Arrived && differs(res) {
				other = res
				return
			}
		}
	})
	if !other.Arrived {
		return
	}
	reason := subject.EndpointByLuck
	if e.SameAs != nil && !e.SameAs.Not {
		reason = subject.SameByLuck
	}
	x.Lacks(reason.Textf("the expectation was met by luck, because another connection goes to %s", other.Backend))
}

// luckAttempts is the number of connections for each endpoint with which checkLuck looks for another result.
const luckAttempts = 16
