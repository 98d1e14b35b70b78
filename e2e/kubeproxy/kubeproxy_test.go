package main

import (
	"path/filepath"
	"slices"
	"testing"

	"towtank/scenarios"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/sim"
)

func passes(t *testing.T, k *tank, f *lang.File, seed uint64) *fuzz.Run {
	t.Helper()
	run := k.do(f, seed)
	if run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%s: %v %v", f.Name, run.Wrong, run.Findings)
	}
	return run
}

func scenario(t *testing.T, name string) *lang.File {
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
		passes(t, k, scenario(t, string(b)), 1)
		want := []bug{b}
		if slices.Contains(fixed, b) {
			want = nil
		}
		if got := k.bugs(); !slices.Equal(got, want) || k.judged == 0 {
			t.Errorf("%s: found %v in %d checks, want %v", b, got, k.judged, want)
		}
	}
}

func TestBesideTheAgent(t *testing.T) {
	k := &tank{}
	passes(t, k, scenario(t, "beside"), 1)
	if len(k.seen) > 0 {
		t.Errorf("found %v", k.bugs())
	}
}

// The judge notices if a node drops what kube-proxy has forwarded, although the agent's invariants are off.
func TestJudgeNoticesADrop(t *testing.T) {
	f, k := scenario(t, "beside"), &tank{}
	f.Lines = slices.DeleteFunc(f.Lines, func(l lang.Line) bool {
		_, probe := l.Step.(lang.Probe)
		return probe
	})
	run := fuzz.Do(f, fuzz.RunOptions{On: k.run,
		With: func(o scenarios.Options) scenarios.Options {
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

// Seeds pass, and give the same log hash again, although the proxier ranges over maps.
func TestSeeds(t *testing.T) {
	for _, alone := range []bool{false, true} {
		k, judged := &tank{alone: alone}, 0
		for seed := uint64(1); seed <= 3; seed++ {
			f, err := generate(seed, alone)
			if err != nil {
				t.Fatal(err)
			}
			if a, b := passes(t, k, f, seed), k.do(f, seed); a.Hash != b.Hash {
				t.Errorf("seed %d, alone=%t: the log hash is %s, and then %s", seed, alone, a.Hash, b.Hash)
			}
			judged += k.judged
		}
		if judged == 0 {
			t.Errorf("alone=%t: nothing was judged", alone)
		}
	}
}
