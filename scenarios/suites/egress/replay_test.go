package egress

import (
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/suite"
	"towtank/tank"
)

// Each change takes the address from its holder, and then repairs that node. A move breaks the connections that are
// being opened at that moment, so the selected Pod may lose some. But none may leave with another address.
var _ = It("Replay: Pods keep their Egress IP while it moves", suite.Core, Label("replay"), SpecPriority(1), func() {
	k, replay := cluster(quickTimers...).Apply(pool, web), suite.NewReplay()
	withEgress := k.Connection("default/web-n1", "ext").Stream("every=100ms")
	without := k.Connection("default/other", "ext").Stream("every=100ms")

	drain := func() {
		node := k.Holder(ip)
		By("draining " + node)
		k.Cordon(node).DeletePod("default/web-" + node)
		Expect(k.Holders(ip)).To(ConsistOf(standby(node)))
		expectLeaving(k, ip, standby(node), node)
		k.Uncordon(node).CreatePod("default/web-"+node, node, selected)
	}
	relabel := func() {
		node := k.Holder(ip)
		By("removing the label of " + node)
		k.UnlabelNode(node, "egress")
		Expect(k.Holders(ip)).To(ConsistOf(standby(node)))
		expectLeaving(k, ip, standby(node))
		k.LabelNode(node, mayHold)
	}
	death := func(what string, fail, repair func(node string) *tank.Tank, wait time.Duration) func() {
		return func() {
			node := k.Holder(ip)
			By(what + node)
			fail(node)
			awaitFailover(k, ip, standby(node))
			k.Advance(wait)
			expectLeaving(k, ip, standby(node), node)
			repair(node)
			back := func() bool { return slices.Equal(k.Holders(ip), []string{node}) && statusNode(k) == node }
			Expect(k.AdvanceUntil(failover, back)).To(BeTrue(), "%s has not returned to %s", ip, node)
		}
	}
	replay.Play(func() { expectLeaving(k, ip, k.Holder(ip)) }, drain, relabel,
		death("killing the agent of ", k.KillAgent, k.StartAgent, contested),
		death("powering off ", k.PowerOff, k.PowerOn, time.Millisecond))

	Expect(withEgress).To(tank.OnlyArriveFrom(ip))
	Expect(without).To(tank.ArriveFrom("node/n1"))
})
