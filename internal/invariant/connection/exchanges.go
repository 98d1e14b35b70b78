package check

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file has the parts of invariant 5 that need more than one connection or packet: parallel connections, ICMP
// errors, and clients that come back. They are checked for the probes of generated scenarios.

// exchangeKey names what must keep its endpoint: a UDP exchange, or with port 0 a client under session affinity.
type exchangeKey struct {
	from  netip.AddrPort
	to    netip.AddrPort
	proto uint8
}

// exchange is what the last probe of an exchangeKey experienced.
type exchange struct {
	result sim.Result
	at     time.Duration
	facts  string // see factsOf
}

// exchangeIdle is how long a UDP exchange may pause. Conntrack forgets it after 30 s.
const exchangeIdle = 25 * time.Second

// keepsEndpoint checks that a client stays with an endpoint that has been ready all along, whatever other endpoints
// did.
func (c *Checker) keepsEndpoint(d *dial, a *reference.Answer, f sim.Flow, r sim.Result) *Result {
	key := exchangeKey{netip.AddrPortFrom(f.From.Addr(f.To.Is6()), r.SPort), d.At, d.Proto}
	why := "the UDP exchange is open"
	// Affinity ends at a fixed time after it was learned, which may have been at any time since the start.
	sticky := a.Sticky && c.w.Now() < c.shortestAffinity()
	switch {
	case sticky:
		key.from, why = netip.AddrPortFrom(key.from.Addr(), 0), "the Service has session affinity"
	case f.Proto != packet.ProtoUDP:
		return nil
	}
	was, known := c.exchanges[key]
	delete(c.exchanges, key)
	if r.Verdict != sim.OK || a.Nested {
		return nil
	}
	if c.exchanges == nil {
		c.exchanges = map[exchangeKey]exchange{}
	}
	if facts := c.factsOf(d, r.Backend); facts != "" {
		c.exchanges[key] = exchange{r, c.w.Now(), facts}
	}
	if !known || !sticky && c.w.Now()-was.at > exchangeIdle || was.facts != c.factsOf(d, was.result.Backend) ||
		!slices.Contains(a.Backends, netip.AddrPortFrom(was.result.To, was.result.Port)) {
		return nil
	}
	c.count++
	switch {
	case r.Backend != was.result.Backend:
		return d.failure("moved from %s to %s, though %s", was.result.Backend, r.Backend, why)
	case r.Source != was.result.Source:
		return d.failure("changed its source from %s to %s, though %s", was.result.Source, r.Source, why)
	}
	return nil
}

func (d *dial) failure(format string, args ...any) *Result {
	return &Result{ID: 5, Node: d.decider.Name(), Detail: fmt.Sprintf("%s -> %s/%s: %s", d.src.Name, d.At,
		packet.ProtoName(d.Proto), fmt.Sprintf(format, args...))}
}

// shortestAffinity returns the shortest time for which any Service remembers a client.
func (c *Checker) shortestAffinity() time.Duration {
	seconds := corev1.DefaultClientIPServiceAffinitySeconds
	for _, o := range c.w.Kube.List(kube.KindService) {
		if config := o.(*corev1.Service).Spec.SessionAffinityConfig; config != nil && config.ClientIP != nil &&
			config.ClientIP.TimeoutSeconds != nil {
			seconds = min(seconds, *config.ClientIP.TimeoutSeconds)
		}
	}
	return time.Duration(seconds) * time.Second
}

// factsOf returns a text that changes with everything that may move a client away from a Pod. It is empty if the Pod
// is not ready, or if a node on the way is not quiet.
func (c *Checker) factsOf(d *dial, backend string) string {
	namespace, name, _ := strings.Cut(backend, "/")
	pod, _ := c.get(kube.KindPod, namespace, name).(*corev1.Pod)
	isReady := func(x corev1.PodCondition) bool { return x.Type == corev1.PodReady && x.Status == corev1.ConditionTrue }
	if pod == nil || pod.DeletionTimestamp != nil || !slices.ContainsFunc(pod.Status.Conditions, isReady) ||
		!c.quietFor(d, pod.Spec.NodeName) || c.w.Lossy() {
		return ""
	}
	facts := []any{d.decider.Name(), pod.ResourceVersion}
	for _, kind := range []kube.Kind{kube.KindService, kube.KindNode, kube.KindEgress} {
		for _, o := range c.w.Kube.List(kind) {
			facts = append(facts, o.(metav1.Object).GetResourceVersion())
		}
	}
	for _, o := range c.w.Kube.List(kube.KindEndpointSlice) {
		if slice := o.(metav1.Object); len(slice.GetOwnerReferences()) == 0 { // the others follow from the Pods
			facts = append(facts, slice.GetResourceVersion())
		}
	}
	for _, n := range c.w.Nodes() {
		facts = append(facts, n.Life(), n.HandVersion(), n.Unquiet())
	}
	return fmt.Sprintln(facts...)
}

// quietFor reports whether the nodes are quiet that a connection passes on its way to a Pod of a node. With an Egress
// or direct server return, that may be any node.
func (c *Checker) quietFor(d *dial, server string) bool {
	if c.mayLeave(d) || c.mayBeDirect(d) {
		return c.Quiet()
	}
	unquiet := func(n *sim.Node) bool { return n != nil && n.Unquiet() != "" }
	return c.MembersSettled() && !slices.ContainsFunc([]*sim.Node{d.src.Node, d.decider, c.w.Node(server)}, unquiet)
}

// burst is how many connections a browser opens at once.
const burst = 6

// parallel checks that the first connections of a client under session affinity reach one endpoint if they open at
// the same time. Each has a peek of its own, so none of them sees what the switch has learned from another. The
// clients are others than the probe's, which the switch knows by now.
func (c *Checker) parallel(t Target, quiet map[string]bool) *Result {
	clients := c.clients(quiet)
	d, ok := c.dialOf(clients[c.draw(len(clients))], t, quiet, 0)
	if !ok || !quiet[d.decider.Name()] {
		return nil
	}
	if d.src.Pod == "" && d.decider.Process() != nil {
		return nil // kube-proxy serves this client, and chooses at random until it has recorded a connection
	}
	if a := c.view(d.decider).Dial(d.client, d.At, d.Proto); !a.Sticky || a.Nested || c.pickedAgain(&d, &a) {
		return nil
	}
	c.count++
	first := ""
	for range burst {
		var r sim.Result
		var sendErr error
		err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
			r, sendErr = probe(sim.Flow{From: d.src, To: t.At.Addr(), Port: t.At.Port(), Proto: t.Proto, Next: d.next})
		})
		switch {
		case err != nil || sendErr != nil:
			return d.failure("%v", errors.Join(err, sendErr))
		case r.Verdict != sim.OK:
		case first == "":
			first = r.Backend
		case r.Backend != first:
			return d.failure("reached %s and %s, though parallel connections have session affinity", first, r.Backend)
		}
	}
	return nil
}

// errorArrives checks that an ICMP error from the client reaches the Pod whose reply it is about. Path MTU discovery
// depends on that.
func (c *Checker) errorArrives(d *dial, f sim.Flow) *Result {
	if f.Proto != packet.ProtoUDP || c.w.Lossy() || !c.w.NetworkSettled() {
		return nil
	}
	f.Size, f.DF = 0, false
	var r sim.Result
	var sendErr error
	told := false
	err := c.w.Peek(func(func(sim.Flow) (sim.Result, error)) {
		for try := 0; try <= firstPackets && !told && sendErr == nil; try++ {
			r, told, sendErr = c.w.Refused(f)
		}
	})
	if err = errors.Join(err, sendErr); err != nil {
		return d.failure("%v", err)
	}
	if r.Verdict != sim.OK || c.podAt(r.To) == "" || !c.quietFor(d, c.nodeOfPodAt(r.To).Name()) {
		return nil
	}
	c.count++
	if told {
		return nil
	}
	return d.failure("the client's ICMP error is lost, though %s has sent the reply that it quotes", r.Backend)
}

// mayBeDirect reports whether the setting or the Service's annotation asks for direct server return.
func (c *Checker) mayBeDirect(d *dial) bool {
	return c.opts.DSR || c.view(d.decider).Dial(d.client, d.At, d.Proto).Direct
}

// keepsSource checks that with direct server return a Pod sees the address of a client outside. The reference model
// also allows NAT, which some addresses need; a load balancer's address that no machine can have does not, and neither
// does one from a pool in the nodes' subnet.
func (c *Checker) keepsSource(d *dial, a *reference.Answer, r sim.Result) *Result {
	direct := a.Direct && c.opts.Tunnelled && d.src.Ext != nil && d.Node == "" && !d.Each
	if !direct || c.podAt(r.To) == "" || c.needsNAT(d) || r.Source == d.client.Addr {
		return nil
	}
	return d.failure("%s sees the source %s, in spite of direct server return", r.Backend, r.Source)
}

// needsNAT reports whether the dialled address is an Egress IP, is from a pool with a subnet of its own, or was put on
// the node by other software.
func (c *Checker) needsNAT(d *dial) bool {
	ip, copies := d.At.Addr(), 0
	for _, p := range d.decider.Netns().Addresses() {
		if p.Addr() == ip {
			copies++
		}
	}
	if agentHasPut(d.decider, ip) {
		copies--
	}
	return copies > 0 || c.isEgressIP(ip) || c.view(d.decider).HasOwnSubnet(ip)
}

// anyDirect reports whether a node believes that some Service uses direct server return.
func (c *Checker) anyDirect(node string) bool {
	v := c.view(c.w.Node(node))
	for _, svc := range v.Services { //determinism:ignore it is an or
		if v.IsDirect(svc) {
			return true
		}
	}
	return false
}

// beyondOneConnection makes the checks of this file for a probe to a Service.
func (c *Checker) beyondOneConnection(d *dial, f sim.Flow, r sim.Result, quiet map[string]bool) *Result {
	a := c.view(d.decider).Dial(d.client, d.At, d.Proto)
	if !a.Known || c.pickedAgain(d, &a) || c.meetsBalancer(d, &a) {
		return nil
	}
	if wrong := c.keepsEndpoint(d, &a, f, r); wrong != nil || r.Verdict != sim.OK || a.Nested {
		return wrong
	}
	if wrong := cmp.Or(c.keepsSource(d, &a, r), c.errorArrives(d, f)); wrong != nil || !a.Sticky {
		return wrong
	}
	return c.parallel(d.Target, quiet)
}
