package fuzz_test

import (
	"fmt"
	"testing"

	"github.com/onsi/gomega"

	"towtank/datapath"
	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/ovs"
)

// dnsCluster has a UDP Service with the endpoint default/a. A test inserts its own steps.
const dnsCluster = `nodes n1
pod default/unrelated node=n1
pod default/client node=n1
pod default/a node=n1 app=dns
pod default/b node=n1 app=dns ready=false
apply dns.yaml
settle
%s
-- dns.yaml --
apiVersion: v1
kind: Service
metadata: {name: dns}
spec: {selector: {app: dns}, ports: [{port: 53, protocol: UDP, targetPort: 8080}]}
`

// unflushedSwitch never deletes a conntrack entry, so a flow stays with an endpoint that is gone.
type unflushedSwitch struct{ *ovs.Switch }

func (unflushedSwitch) FlushConntrack([]datapath.Tuple) int { return 0 }

func withoutFlushes(f *lang.File, o runner.Options, obs runner.Observer) (runner.End, error) {
	o.NewSwitch = func(_ string, c ovs.Config) (sim.Switch, error) { return unflushedSwitch{ovs.New(c)}, nil }
	return runner.Run(f, o, obs)
}

// withLostDatagrams makes the Pod default/a drop all datagrams after the step mark, unknown to the invariants.
func withLostDatagrams(f *lang.File, o runner.Options, obs runner.Observer) (runner.End, error) {
	hook := o.Hook
	var world *sim.World
	o.Hook = func(w *sim.World) {
		world = w
		hook(w)
	}
	return runner.Run(f, o, afterStep{obs, func(s runner.Step) {
		if pod, err := world.PodSource("default/a"); err == nil && s.Text == "mark" {
			_, _ = pod.NS.Exec("iptables -A INPUT -p udp -j DROP") // the test fails if nothing is dropped
		}
	}})
}

// afterStep is an Observer that also calls a function after each step.
type afterStep struct {
	runner.Observer
	call func(runner.Step)
}

func (a afterStep) Step(s runner.Step) {
	a.Observer.Step(s)
	a.call(s)
}

// The shrunk file fails with the bug and passes without it, whether or not the reference model can tell.
func TestShrinkKeepsTheExpectationRight(t *testing.T) {
	slow.Test(t)
	const toDNS = "default/client -> svc/default/dns"
	for name, c := range map[string]struct {
		bug     fuzz.Backend
		steps   string
		opinion failure.Opinion
	}{
		// Without default/b, the flow still goes to default/a.
		"the expected Pod": {
			withoutFlushes,
			"open c " + toDNS + "\npod-ready default/b true\npod-ready default/a false\nsettle\n" +
				"send c expect ok backend=default/b",
			failure.CannotTell,
		},
		"a new connection": {
			withLostDatagrams, "mark\nprobe " + toDNS + " expect ok backend=default/a", failure.Agrees,
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := gomega.NewWithT(t)
			f, err := lang.Parse("dns.scenario", fmt.Appendf(nil, dnsCluster, c.steps))
			g.Expect(err).NotTo(gomega.HaveOccurred())
			small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: 1, On: c.bug, Within: 10 * fuzz.DefaultShrink})
			g.Expect(err).NotTo(gomega.HaveOccurred())
			text := string(small.File.Format())
			t.Log(text)
			g.Expect(text).NotTo(gomega.ContainSubstring("unrelated"))
			g.Expect(small.Finding.Opinion).To(gomega.Equal(c.opinion))
			g.Expect(fuzz.Do(small.File, fuzz.RunOptions{Seed: small.Seed, On: c.bug}).Findings).NotTo(gomega.BeEmpty())
			correct := fuzz.Do(small.File, fuzz.RunOptions{Seed: small.Seed})
			g.Expect(correct.Wrong).NotTo(gomega.HaveOccurred())
			g.Expect(correct.Findings).To(gomega.BeEmpty())
		})
	}
}

// The agent is correct here, so the model must never agree with a failed expectation.
func TestOpinionsOfTheModel(t *testing.T) {
	const probe = "probe default/client -> svc/default/dns "
	askModel := func(o runner.Options) runner.Options {
		o.AskModel = true
		return o
	}
	for steps, want := range map[string]failure.Opinion{
		probe + "expect ok backend=default/b":                                        failure.Contradicts,
		probe + "expect ok source=node/n1":                                           failure.Contradicts,
		"probe default/client -> default/a:9 expect ok":                              failure.Contradicts,
		probe + "sport=3000 expect ok backend=default/b":                             failure.Doubts,
		"pod-ready default/b true\nsettle\n" + probe + "expect ok backend=default/b": failure.Doubts,
		"pod-ready default/b true\n" + probe + "expect ok backend=default/b":         failure.CannotTell,
		probe + "expect ok tunnel=encrypted":                                         failure.CannotTell,
		"expect-owner 172.18.0.50 node=n1":                                           failure.CannotTell,
	} {
		f, err := lang.Parse("dns.scenario", fmt.Appendf(nil, dnsCluster, steps))
		if err != nil {
			t.Fatal(err)
		}
		run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, With: askModel, Until: func(*fuzz.Finding) bool { return true }})
		if len(run.Findings) != 1 || run.Findings[0].Opinion != want {
			t.Errorf("%q: got %+v, want the opinion %d", steps, run.Findings, want)
		}
	}
}
