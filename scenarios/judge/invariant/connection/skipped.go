package connection

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

var skippedRule = invariant.NewRule(5, "skipped-service",
	"A node chooses no endpoint for a Service that it must skip, and passes a Pod's connection to its ClusterIP on to "+
		"the host.")

// skippedPerSettle is the maximum number of test connections to skipped Services each time that the cluster settles.
const skippedPerSettle = 6

// trySkippedServices opens a sample of connections to the Services that the agents must leave to another proxy.
func (c *Checker) trySkippedServices() {
	isSkipped := func(o runtime.Object) bool { return c.cluster.Options.Skips(o.(*corev1.Service)) }
	if !slices.ContainsFunc(c.world.Kube.List(kube.KindService), isSkipped) {
		return
	}
	targets := slices.DeleteFunc(c.trials.Targets(), func(t trials.Target) bool {
		return !slices.ContainsFunc(c.world.Kube.List(kube.KindService), func(o runtime.Object) bool {
			return isSkipped(o) && offers(o.(*corev1.Service), t)
		})
	})
	if clients := c.trials.Clients(); len(clients) > 0 && len(targets) > 0 {
		c.trials.Peek(skippedRule, func(p trials.Prober) { c.trySkippedTargets(p, clients, targets) })
	}
}

func (c *Checker) trySkippedTargets(prober trials.Prober, clients []*sim.Source, targets []trials.Target) {
	nodes := c.world.Nodes()
	for range min(len(clients)*len(targets), skippedPerSettle) {
		c.skippedCount++
		// Consecutive trials differ in both client and target.
		i := c.skippedCount
		src := clients[i%len(clients)]
		t := targets[(i/len(clients)+i%len(clients))%len(targets)]
		if c.canDial(src, t) {
			c.judge.Record(skippedRule, c.judgeSkipped(prober, src, t, nodes[i%len(nodes)]))
		}
	}
}

// offers reports whether the target t is on an address of the Service svc, or is one of its node ports.
func offers(svc *corev1.Service, t trials.Target) bool {
	ip := t.At.Addr()
	isNodePort := func(port corev1.ServicePort) bool { return port.NodePort == int32(t.At.Port()) }
	return slices.Contains(svc.Spec.ClusterIPs, ip.String()) || reference.HasExternal(svc, ip) ||
		slices.ContainsFunc(svc.Spec.Ports, isNodePort)
}

// judgeSkipped opens a connection from the client src to the target t of a skipped Service. nextHop is the node that an
// external client uses as its gateway.
func (c *Checker) judgeSkipped(
	prober trials.Prober, src *sim.Source, t trials.Target, nextHop *sim.Node,
) invariant.Verdict {
	p, why := c.planOf(src, t, nextHop)
	if why != "" {
		return invariant.NotJudged(why)
	}
	o, ok := prober.SendWithRetry(p.flow())
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	a := c.attempt(o)
	path := &a.Journey
	var n *sim.Node
	var problem string
	switch {
	case len(path.Translations) > 0:
		n = c.world.Node(path.Translations[0].Node)
		problem = "is sent to " + path.Translations[0].To.String()
	case a.wasDenied():
		return invariant.PassBecause("denied-by-policy")
	case t.Inner && src.Pod != "" && a.beganInTunnel() && !a.reachedOwnHost():
		n = src.Node
		problem = "enters a tunnel instead of the host"
	case t.Inner && src.Pod != "" && a.stayedOnNode() && a.mayHaveEndedInSwitch() && !a.reachedOwnHost():
		l := c.cluster.View(src.Node).Leaves(src.Pod, t.At.Addr().Is6())
		if c.cluster.Options.StrictEgress && (l.Awaited || len(l.IPs) > 0) {
			return invariant.NotJudged(invariant.NoExpectation) // It is dropped if the Service may lead outside.
		}
		n = src.Node
		problem = "does not reach the host"
	case !t.Inner || src.Pod == "": // Only a Pod's connection to a ClusterIP has a way that the manual prescribes.
		return invariant.PassBecause("not-translated")
	default:
		return invariant.Decide(nil)
	}
	switch {
	case n == nil || hasOtherProxy(n): // A translation that no switch has seen is the host's.
		return invariant.NotJudged(otherProxy)
	case !c.cluster.Settled(n) || !n.CaughtUp():
		return invariant.NotJudged(invariant.Unsettled)
	case mayServe(c.cluster.View(n), t):
		return invariant.NotJudged(invariant.NoExpectation)
	}
	failure := invariant.Failf(n.Name(), "%s %s, though the agent must skip its Service\n  path: %s", a, problem, path)
	failure.Flow = &a.Flow
	failure.Fate = a.fate()
	failure.Model = "reference.Options.Skips"
	return invariant.Decide(failure)
}

// beganInTunnel reports whether the request was sent into a tunnel by the switch of the client's node.
func (a *Attempt) beganInTunnel() bool {
	return a.Journey.FirstTunnel == a.Journey.Start
}

// mayHaveEndedInSwitch reports whether the switch has dropped the request of a Pod, or may have rejected it. The host
// rejects a request itself if it has the dialled address, or no route to it.
func (a *Attempt) mayHaveEndedInSwitch() bool {
	host := a.Flow.From.Node.Netns()
	hostForwards := host.SourceTo(a.Flow.To).IsValid() && !host.HasAddress(a.Flow.To)
	return a.Journey.EndedInSwitch() || (a.Result.Verdict == sim.Reject && hostForwards)
}

// reachedOwnHost reports whether the request of a Pod has passed the network stack of its node. If no proxy serves a
// ClusterIP there, the host routes the request back into the switch, which rightly drops it.
func (a *Attempt) reachedOwnHost() bool {
	client := netip.AddrPortFrom(a.way.Client.Addr, a.Result.SPort)
	return slices.ContainsFunc(a.Flow.From.Node.Netns().DumpConntrack(), func(e datapath.ConntrackEntry) bool {
		return e.Proto == a.Flow.Proto && e.OrigSrc == client && e.OrigDst == a.way.Dialled
	})
}

// mayServe reports whether a Service that is not skipped also has the address or the node port of the target t.
func mayServe(v *reference.View, t trials.Target) bool {
	return slices.ContainsFunc(slices.Sorted(maps.Keys(v.Services)), func(key string) bool {
		return !v.Options.Skips(v.Services[key]) && offers(v.Services[key], t)
	})
}

// hasOtherProxy reports whether node n runs kube-proxy, or has rules of other software that translate or reject.
func hasOtherProxy(n *sim.Node) bool {
	proxies := func(line string) bool {
		return strings.Contains(line, "-j DNAT") || strings.Contains(line, "-j REJECT")
	}
	return n.Process() != nil || slices.ContainsFunc(n.Foreign(), proxies)
}
