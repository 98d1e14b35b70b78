package balancer_test

import (
	"math/rand/v2"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/scenarios/runner/balancer"
)

const (
	s   = time.Second
	end = 100 * s
)

// node returns a node that is always registered, with the given answers.
func node(answers ...balancer.Answer) balancer.Node {
	return balancer.Node{Registered: []balancer.Span{{To: end}}, WasRegistered: true, Answers: answers}
}

func at(t time.Duration, o balancer.Outcome) balancer.Answer {
	return balancer.Answer{At: t, Outcome: o}
}

var twoOfTen = balancer.Check{Interval: 10 * s, Timeout: 6 * s, Unhealthy: 2, Healthy: 2}

// rounded hides the nanosecond by which the worst check precedes a change.
func rounded(spans balancer.Spans) (out balancer.Spans) {
	for _, span := range spans {
		out = append(out, balancer.Span{From: span.From.Round(time.Millisecond), To: span.To.Round(time.Millisecond)})
	}
	return out
}

func TestAFailingNodeStaysATargetForTheNotice(t *testing.T) {
	failsFast := twoOfTen
	failsFast.FailsFast = true
	for _, c := range []struct {
		check   balancer.Check
		outcome balancer.Outcome
		want    time.Duration
	}{
		{twoOfTen, balancer.Refused, 20 * s},
		{twoOfTen, balancer.Silent, 26 * s},
		{failsFast, balancer.Refused, 10 * s},
		{failsFast, balancer.Silent, 26 * s},
	} {
		g := NewWithT(t)
		nodes := []balancer.Node{node(at(0, balancer.Pass), at(13*s, c.outcome)), node(at(0, balancer.Pass))}
		d := balancer.Balancer{Check: c.check}.Decide(nodes, end)
		g.Expect(rounded(d.Targets[0].MayReceive)).To(Equal(balancer.Spans{{To: 13*s + c.want}}))
		g.Expect(c.check.Notice(c.outcome)).To(Equal(c.want))
		g.Expect(d.NoTarget).To(BeEmpty())
	}
}

// The only Pod moves from the first node to the second after 13 s. The third node never has one.
func TestNoNodeMayBeHealthyWhileAPodMoves(t *testing.T) {
	g := NewWithT(t)
	nodes := []balancer.Node{
		node(at(0, balancer.Pass), at(13*s, balancer.Refused)),
		node(at(0, balancer.Refused), at(13*s, balancer.Pass)),
		node(at(0, balancer.Refused)),
	}
	risky := balancer.Spans{{From: 23 * s, To: 33 * s}}
	closed := balancer.Balancer{Check: twoOfTen}.Decide(nodes, end)
	g.Expect(rounded(closed.NoTarget)).To(Equal(risky))
	g.Expect(closed.Targets[2].MayReceive).To(BeEmpty())

	open := balancer.Balancer{Check: twoOfTen, FailsOpen: true}.Decide(nodes, end)
	g.Expect(open.NoTarget).To(BeEmpty())
	g.Expect(rounded(open.Targets[2].MayReceive)).To(Equal(risky))
}

func TestANodeThatIsRegisteredAgainStartsUnhealthy(t *testing.T) {
	n := node(at(0, balancer.Pass))
	n.Registered = []balancer.Span{{To: 5 * s}, {From: 30 * s, To: end}}
	d := balancer.Balancer{Check: twoOfTen, FailsOpen: true}.Decide([]balancer.Node{n}, end)
	g := NewWithT(t)
	g.Expect(rounded(d.Targets[0].MayBeHealthy)).To(Equal(balancer.Spans{{To: 5 * s}, {From: 40 * s, To: end}}))
	g.Expect(rounded(d.NoTarget)).To(Equal(balancer.Spans{{From: 5 * s, To: 30 * s}}))
}

// The test steps a balancer through every phase of random histories, tick by tick. Decide must give exactly the ticks
// at which the node is healthy in some phase, and those at which it is unhealthy in some phase.
func TestDecideCoversExactlyAllPhases(t *testing.T) {
	const ticks = 300
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		c := balancer.Check{Interval: time.Duration(2 + r.IntN(12)), Unhealthy: 1 + r.IntN(4), Healthy: 1 + r.IntN(4)}
		passes := make([]bool, ticks)
		n := balancer.Node{Registered: []balancer.Span{{To: ticks}}, WasRegistered: true}
		isUp := r.IntN(2) == 0
		for tick := range ticks {
			isUp = isUp != (r.IntN(20) == 0)
			passes[tick] = isUp
			outcome := balancer.Refused
			if isUp {
				outcome = balancer.Pass
			}
			n.Answers = append(n.Answers, at(time.Duration(tick), outcome))
		}
		var inSome, outInSome [ticks]bool
		for phase := range int(c.Interval) {
			isIn := passes[0]
			passed := 0
			failed := 0
			for tick := range ticks {
				switch {
				case tick%int(c.Interval) != phase:
				case passes[tick]:
					passed++
					failed = 0
				default:
					failed++
					passed = 0
				}
				isIn = passed >= c.Healthy || (isIn && failed < c.Unhealthy)
				inSome[tick] = inSome[tick] || isIn
				outInSome[tick] = outInSome[tick] || !isIn
			}
		}
		d := balancer.Balancer{Check: c}.Decide([]balancer.Node{n}, ticks)
		for tick := range time.Duration(ticks) {
			if d.Targets[0].MayReceive.Contains(tick) != inSome[tick] || d.NoTarget.Contains(tick) != outInSome[tick] {
				t.Fatalf("seed %d, tick %d: want target %t and no target %t, got %+v", seed, tick, inSome[tick],
					outInSome[tick], d)
			}
		}
	}
}
