package connection

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/datapath/modes"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/kube"
)

var bandwidthRule = invariant.NewRule(3, "bandwidth",
	"A packet to the outside is limited by the rate and burst of its own Egress IP, and by no other limit.")

// kernelMinBurst is the smallest burst on the kernel datapath, in kbit (docs/reference/egress.md).
const kernelMinBurst = 2100

// Bandwidth checks the field bandwidth of Egresses. It sends test connections from Pods to external hosts, and compares
// the meters that each one passes with the limit of the address that it leaves with.
type Bandwidth struct {
	checker  *Checker
	inUse    bool // an Egress has had a limit
	rotation int
}

// NewBandwidth returns a Bandwidth that sends its connections through c.
func NewBandwidth(c *Checker) *Bandwidth { return &Bandwidth{checker: c} }

// AfterSettle checks a sample of connections. Call it after the cluster has settled.
func (b *Bandwidth) AfterSettle() {
	c := b.checker
	for _, o := range c.world.Kube.List(kube.KindEgress) {
		b.inUse = b.inUse || o.(*v1beta1.Egress).Spec.Bandwidth != nil
	}
	if b.inUse {
		b.trySample()
	}
}

func (b *Bandwidth) trySample() {
	c := b.checker
	flows := c.egressFlows(c.world.RunningPods())
	sourceByMeter := map[journey.Meter]netip.Addr{}
	c.trials.Peek(bandwidthRule, func(p trials.Prober) {
		for range min(len(flows), 2*egressPerSettle) {
			b.rotation++
			if o, ok := p.SendWithRetry(flows[b.rotation%len(flows)]); ok {
				c.judge.Record(bandwidthRule, b.judge(c.attempt(o), sourceByMeter))
			}
		}
	})
}

// judge checks the meters of the connection a. The map sourceByMeter has the source addresses of the earlier
// connections in this sample, and judge adds to it.
func (b *Bandwidth) judge(a *Attempt, sourceByMeter map[journey.Meter]netip.Addr) invariant.Verdict {
	c := b.checker
	meters := a.Journey.Meters
	exit := c.world.Node(a.Result.Via)
	if len(meters) > 0 {
		exit = c.world.Node(meters[0].Node)
	}
	if exit == nil || (!a.Result.Arrived && len(meters) == 0) {
		return invariant.PassBecause("reached-no-exit") // The rule egress-delivery judges this loss.
	}
	if !c.cluster.Settled(a.Flow.From.Node) || !c.cluster.Settled(exit) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	var failure *invariant.Failure
	got := limitOfMeters(meters)
	if allowed := b.allowedLimits(a, exit); !slices.Contains(allowed, got) {
		failure = invariant.Failf(exit.Name(), "%s has the wrong bandwidth: %s; want %v", a, got, allowed)
	}
	if len(meters) > 0 && a.Result.Arrived {
		if other, used := sourceByMeter[meters[0]]; used && other != a.Result.Source {
			failure = invariant.Failf(exit.Name(), "%s has the wrong bandwidth: %s shares meter %d with %s", a,
				a.Result.Source, meters[0].ID, other)
		}
		sourceByMeter[meters[0]] = a.Result.Source
	}
	if failure != nil {
		failure.Flow = &a.Flow
		failure.Cause = a.Flow.From.Pod
	}
	return invariant.Decide(failure)
}

// rateLimit describes the meters on the path of a packet: their number, and the rate (kbit/s) and burst (kbit) of the
// first. The zero value means no limit.
type rateLimit struct {
	meters      int
	rate, burst int64
}

func (l rateLimit) String() string {
	switch l.meters {
	case 0:
		return "no limit"
	case 1:
		return fmt.Sprintf("rate %dk with burst %dk", l.rate, l.burst)
	}
	return fmt.Sprintf("%d limits in a row", l.meters)
}

func limitOfMeters(meters []journey.Meter) rateLimit {
	if len(meters) == 0 {
		return rateLimit{}
	}
	m := meters[0]
	if !m.Burst {
		return rateLimit{len(meters), int64(m.Rate), int64(m.Rate)}
	}
	return rateLimit{len(meters), int64(m.Rate), int64(m.BurstSize)}
}

// allowedLimits returns the limits that may apply to the connection a, which leaves the cluster at the node exit. If
// the connection has not arrived, its source address is unknown, and the limit of any address of its Pod may apply.
func (b *Bandwidth) allowedLimits(a *Attempt, exit *sim.Node) (allowed []rateLimit) {
	leaving := a.leaving()
	for _, ip := range leaving.IPs {
		if !a.Result.Arrived || ip == a.Result.Source {
			allowed = append(allowed, b.declaredLimit(exit, ip))
		}
	}
	if len(allowed) == 0 || (leaving.Plain && a.cluster.IsTransport(a.Result.Source)) {
		allowed = append(allowed, rateLimit{})
	}
	return allowed
}

// declaredLimit returns the limit that node n must apply to an Egress IP. The oldest Egress with that address and a
// valid limit decides.
func (b *Bandwidth) declaredLimit(n *sim.Node, ip netip.Addr) rateLimit {
	view := b.checker.cluster.View(n)
	oldestFirst := slices.SortedFunc(maps.Values(view.Egresses), func(x, y *v1beta1.Egress) int {
		return cmp.Or(x.CreationTimestamp.Compare(y.CreationTimestamp.Time), cmp.Compare(x.Name, y.Name))
	})
	minBurst := int64(n.Netns().Link(sim.Uplink).MTU())*8/1000 + 1
	if b.checker.world.Options().Datapath == modes.KernelDatapath {
		minBurst = kernelMinBurst
	}
	for _, e := range oldestFirst {
		if e.Spec.Bandwidth == nil || !slices.Contains(view.AddressesOf(e), ip) {
			continue
		}
		rate := parseKilobits(e.Spec.Bandwidth.Rate)
		burst := parseKilobits(e.Spec.Bandwidth.Burst)
		if rate > 0 && burst >= 0 {
			return rateLimit{1, rate, max(cmp.Or(burst, rate), rate/100, minBurst)}
		}
	}
	return rateLimit{}
}

// parseKilobits converts a Kubernetes quantity of bits to kilobits. The result is negative if the quantity is not a
// valid rate or burst for an OpenFlow meter.
func parseKilobits(quantity string) int64 {
	bits, err := resource.ParseQuantity(quantity)
	if err != nil || bits.Value()/1000 > math.MaxUint32 {
		return -1
	}
	return bits.Value() / 1000
}
