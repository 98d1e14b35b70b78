package main

import (
	"path/filepath"
	"slices"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

func expectPass(t *testing.T, k *tank, f *lang.File, seed uint64) *fuzz.Run {
	t.Helper()
	run := k.do(f, seed)
	if run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%s: %v %v", f.Name, run.Wrong, run.Findings)
	}
	return run
}

func loadScenario(t *testing.T, name string) *lang.File {
	t.Helper()
	f, _, err := load(filepath.Join("testdata", name+".scenario"))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Each scenario shows its bug and no other, unless this version has fixed it.
func TestKnownBugs(t *testing.T) {
	for _, b := range allBugs {
		k := &tank{alone: true}
		expectPass(t, k, loadScenario(t, string(b)), 1)
		want := []bug{b}
		if slices.Contains(fixedBugs, b) {
			want = nil
		}
		if got := k.bugs(); !slices.Equal(got, want) || k.checks == 0 {
			t.Errorf("%s: found %v in %d checks, want %v", b, got, k.checks, want)
		}
	}
}

// kube-proxy uses the last of two entries for one address. That is a listed difference, and no bug.
func TestDuplicateEndpoint(t *testing.T) {
	k := &tank{alone: true}
	expectPass(t, k, loadScenario(t, "duplicate-endpoint"), 1)
	if len(k.seen) > 0 || k.checks == 0 {
		t.Errorf("found %v in %d checks", k.bugs(), k.checks)
	}
}

// If a flow is stale because deleting its conntrack entry failed, the judge must not attribute it to a known bug, even
// if the flow and its Service are new.
func TestStaleFlowOfAnotherCause(t *testing.T) {
	k := &tank{alone: true}
	if run := k.do(loadScenario(t, "cleanup-fails"), 1); len(run.Findings) == 0 || len(k.seen) > 0 {
		t.Errorf("found %v and the known bugs %v, want only a finding", run.Findings, k.bugs())
	}
}

// Invariant 2 detects a change to kube-proxy's rules, even if kube-proxy writes again before the next settle step.
func TestDamagedRulesOfKubeProxy(t *testing.T) {
	for _, damage := range []string{"iptables -t mangle -N DAMAGE", "iptables -t filter -F KUBE-FORWARD"} {
		run := fuzz.Do(loadScenario(t, "damage"), fuzz.RunOptions{On: (&tank{}).run, Hook: func(w *sim.World) {
			checked, done := w.OnProgramWrite, false
			w.OnProgramWrite = func(n *sim.Node, write func() error) error {
				if _, err := w.Kube.Get(kube.KindService, "default", "web"); err == nil && !done {
					done = true
					if _, err := n.Netns().Exec(damage); err != nil {
						t.Error(err)
					}
				}
				return checked(n, write)
			}
		}})
		if len(run.Findings) == 0 || run.Findings[0].What != "invariant 2" {
			t.Errorf("%s: found %v, want invariant 2", damage, run.Findings)
		}
	}
}

func TestBesideTheAgent(t *testing.T) {
	k := &tank{}
	expectPass(t, k, loadScenario(t, "beside"), 1)
	if len(k.seen) > 0 {
		t.Errorf("found %v", k.bugs())
	}
}

// The judge accepts what the manual documents for these cases. Each file states the result in its probes.
func TestDocumentedCases(t *testing.T) {
	for _, name := range []string{
		"masqueraded-pod", "ignored-service", "node-port-leads-back", "strict-egress", "host-firewall", "busy-clients",
		"local-node-port-leads-outside", "node-port-after-a-reboot",
	} {
		t.Run(name, func(t *testing.T) { expectPass(t, &tank{}, loadScenario(t, name), 1) })
	}
}

func TestNodeFlowThatPrecedesTheNATRules(t *testing.T) {
	expectPass(t, &tank{}, loadScenario(t, "gateway-before-nat-rules"), 1)
}

func TestFlushOfTheFilterTable(t *testing.T) {
	k := &tank{}
	expectPass(t, k, loadScenario(t, "filter-flush"), 1)
	if got := k.bugs(); !slices.Equal(got, []bug{natFlush}) {
		t.Errorf("found %v", got)
	}
}

// The judge notices if a node drops what kube-proxy has forwarded, although the agent's invariants are off.
func TestJudgeNoticesADrop(t *testing.T) {
	f, k := loadScenario(t, "beside"), &tank{}
	f.Lines = slices.DeleteFunc(f.Lines, func(l lang.Line) bool {
		_, probe := l.Step.(lang.Probe)
		return probe
	})
	run := fuzz.Do(f, fuzz.RunOptions{On: k.run,
		With: func(o runner.Options) runner.Options {
			o.NoInvariants, o.NoEnd = true, true
			return o
		},
		Hook: func(w *sim.World) {
			w.OnNode("n1", func(n *sim.Node) {
				const drop = "iptables -t mangle -A FORWARD -m mark --mark 0x4000/0x4000 -j DROP"
				if _, err := n.Netns().Exec(drop); err != nil {
					t.Error(err)
				}
			})
		}})
	if len(run.Findings) == 0 || run.Findings[0].Node != "n1" {
		t.Errorf("found %v, want a finding on n1", run.Findings)
	}
}

// The judge notices if a client is masqueraded despite externalTrafficPolicy: Local, and a policy denies it as a
// result.
func TestJudgeNoticesAWrongMasquerade(t *testing.T) {
	f := loadScenario(t, "client-keeps-its-source")
	expectPass(t, &tank{}, f, 1)
	run := fuzz.Do(f, fuzz.RunOptions{On: (&tank{}).run, Hook: func(w *sim.World) {
		w.OnNode("n1", func(n *sim.Node) {
			const masquerade = "iptables -t mangle -A FORWARD -j MARK --set-xmark 0x4000/0x4000"
			if _, err := n.Netns().Exec(masquerade); err != nil {
				t.Error(err)
			}
		})
	}})
	if len(run.Findings) == 0 || run.Findings[0].What != "invariant 5" {
		t.Errorf("found %v, want invariant 5", run.Findings)
	}
}

// expectRepeatablePass runs a seed twice. The run must pass and check something, and both log hashes must be equal
// although the proxier ranges over maps.
func expectRepeatablePass(t *testing.T, k *tank, seed uint64) {
	t.Helper()
	f, err := generate(seed, k.alone)
	if err != nil {
		t.Fatal(err)
	}
	if a, b := expectPass(t, k, f, seed), k.do(f, seed); a.Hash != b.Hash {
		t.Errorf("seed %d: the log hash is %s, and then %s", seed, a.Hash, b.Hash)
	}
	if k.checks == 0 {
		t.Errorf("seed %d: nothing was judged", seed)
	}
}

func TestSeedsBesideTheAgent(t *testing.T) {
	for seed := uint64(1); seed <= 3; seed++ {
		expectRepeatablePass(t, &tank{}, seed)
	}
}

// Generated seeds find known bugs in the versions that have them, and in no other. After a change to the generator,
// -alone -find BUG prints a new seed.
func TestSeedsFindKnownBugs(t *testing.T) {
	for seed, bugs := range map[uint64][]bug{6: {deletedService, lateAddress, scaledToZero}, 35: {natFlush}} {
		k := &tank{alone: true}
		expectRepeatablePass(t, k, seed)
		for _, b := range bugs {
			if want := !slices.Contains(fixedBugs, b); k.seen[b] != want {
				t.Errorf("seed %d has found %v; want %s: %t", seed, k.bugs(), b, want)
			}
		}
	}
}

func TestEndpointIsAnExternalIP(t *testing.T) {
	expectPass(t, &tank{}, loadScenario(t, "endpoint-is-external-ip"), 1)
}

func TestExternalIPsGetNoPacketsBetweenNodes(t *testing.T) {
	for _, datapath := range []string{lang.Userspace, lang.Kernel} {
		run := fuzz.Do(loadScenario(t, "ports-between-nodes"), fuzz.RunOptions{On: (&tank{}).run,
			With: func(o runner.Options) runner.Options {
				o.Datapath = datapath
				return o
			}})
		if run.Wrong != nil || len(run.Findings) > 0 {
			t.Errorf("%s: %v %v", datapath, run.Wrong, run.Findings)
		}
	}
}
