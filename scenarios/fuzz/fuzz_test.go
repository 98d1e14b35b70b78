package fuzz_test

import (
	"flag"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Without this flag, the package stays well within the ten minutes that go test allows by default.
var long = flag.Bool("long", false, "run more seeds, and the corpus; it takes minutes")

// smallConfig returns a configuration whose seeds run quickly.
func smallConfig(profile string) fuzz.Config {
	return fuzz.Config{Steps: 60, Nodes: 3, Profile: profile}
}

// A generated scenario is valid, and its text parses to the same scenario.
func TestGeneratedFilesReadBack(t *testing.T) {
	for _, profile := range fuzz.Profiles() {
		for seed := uint64(1); seed <= 5; seed++ {
			f, err := fuzz.Generate(seed, smallConfig(profile))
			if err != nil {
				t.Fatal(err)
			}
			text := f.Format()
			back, err := lang.Parse("seed", text)
			if err != nil {
				t.Fatalf("%s seed %d: %v\n%s", profile, seed, err, text)
			}
			if string(back.Format()) != string(text) {
				t.Errorf("%s seed %d: the file reads back as another", profile, seed)
			}
		}
	}
}

// In every profile, the first seeds find no failure.
func TestSeeds(t *testing.T) {
	seeds := uint64(1)
	if *long {
		seeds = 4
	}
	for _, profile := range fuzz.Profiles() {
		for seed := uint64(1); seed <= seeds; seed++ {
			r, _ := fuzz.Try(seed, smallConfig(profile), false, nil)
			if r.Failed() {
				t.Errorf("%s: %s\n%v\nreplay: towtank replay --seed %d%s", profile, r.Wrong, r.Findings, seed, r.Args)
			}
		}
	}
}

// Seed 770190 pauses an agent between a node's silent death and its return. Seed 770253 has a Pod with a fixed address
// beside a chained plugin, whose gateway must not get the same address. In 880145, a probe after a partition releases
// the waiting packets of another client with the same port.
func TestRareCombinations(t *testing.T) {
	slow.Test(t)
	for _, seed := range []uint64{770190, 770253, 880145} {
		if r, _ := fuzz.Try(seed, fuzz.DefaultConfig(), false, nil); r.Failed() {
			t.Errorf("%s\n%v\nreplay: towtank replay --seed %d%s", r.Wrong, r.Findings, seed, r.Args)
		}
	}
}

// A probe right after the deletion of a Pod does not expect the node to know of it yet.
func TestProbeBeforeTheNodeSeesADeletion(t *testing.T) {
	f, err := lang.Parse("test", []byte(`nodes n1
pod default/a node=n1
pod default/b node=n1
apply policy.yaml
settle
delete pod default/b
probe default/a -> node/n1
-- policy.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: other}
spec: {podSelector: {matchLabels: {app: other}}}
`))
	if err != nil {
		t.Fatal(err)
	}
	if run := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%v %v", run.Wrong, run.Findings)
	}
}

// A node whose watches are held cannot know that an address of an IPPool has moved. It is still ready.
func TestPooledAddressMovesBehindAHeldWatch(t *testing.T) {
	f, err := lang.Parse("test", []byte(`nodes n1 n2 n3
apply pool.yaml
pod shop/web node=n2 app=web
pod default/client node=n3
settle
watch n3 hold
pod-delete shop/web
settle
pod shop/web node=n1 app=web
settle
probe default/client -> svc/shop/web expect drop
settle
advance 1s
settle
-- pool.yaml --
{apiVersion: crd.antrea.io/v1beta1, kind: IPPool, metadata: {name: ips},
  spec: {ipRanges: [{start: 10.50.0.1, end: 10.50.0.1}]}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {ipam.antrea.io/ippools: ips}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop},
  spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
`))
	if err != nil {
		t.Fatal(err)
	}
	if run := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%v %v", run.Wrong, run.Findings)
	}
}

// The generator may hand an observed node to Antrea, which has no flows for observing.
func TestAntreaOnAnObservedNode(t *testing.T) {
	f, err := lang.Parse("test", []byte(`option networkPolicy=audit
nodes n1
pod default/a node=n1
settle
observe n1
settle
agent n1 antrea
agent n1 start
settle
probe default/a -> node/n1 expect ok
`))
	if err != nil {
		t.Fatal(err)
	}
	if run := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%v %v", run.Wrong, run.Findings)
	}
}

// An agent of a generated scenario with policies dies at some of its writes.
func TestSweep(t *testing.T) {
	slow.Test(t)
	seeds := uint64(1)
	every := 41
	if *long {
		seeds = 3
		every = 7
	}
	for seed := uint64(1); seed <= seeds; seed++ {
		r, runs := fuzz.Sweep(seed, smallConfig(fuzz.SweepProfile), every)
		if r.Failed() {
			t.Errorf("%s\n%v\nreplay: towtank replay --seed %d%s", r.Wrong, r.Findings, seed, r.Args)
		} else if runs < 6 {
			t.Errorf("seed %d: only %d runs had a death", seed, runs)
		}
	}
}

// A seed fails if its agent never makes the write at which it should be killed.
func TestKillThatNeverHappens(t *testing.T) {
	cfg := fuzz.Config{Steps: 30, Nodes: 2, Profile: fuzz.SweepProfile}
	for kill, want := range map[string]bool{"n1:5:die": false, "n1:99999:die": true} {
		cfg.Kill = kill
		if r, _ := fuzz.Try(1, cfg, false, nil); r.Failed() != want {
			t.Errorf("%s: found %q and %v, want a failure: %t", kill, r.Wrong, r.Findings, want)
		}
	}
}

// Config.Kill kills the agent, and the agent is started again.
func TestKill(t *testing.T) {
	cfg := smallConfig(fuzz.SweepProfile)
	cfg.Kill = "n2:20:die-after"
	f, err := fuzz.Generate(1, cfg)
	if err != nil {
		t.Fatal(err)
	}
	var world *sim.World
	run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, Stop: len(f.Lines), Hook: func(w *sim.World) { world = w }})
	killed := world.Node("n2")
	other := world.Node("n1")
	if len(run.Findings) > 0 || !killed.AgentRuns() || killed.Life() <= other.Life() {
		t.Errorf("n2 is in life %d and n1 in life %d; found %v", killed.Life(), other.Life(), run.Findings)
	}
}

// sampleHashes returns the log hashes of two seeds.
func sampleHashes(t *testing.T) []string {
	t.Helper()
	var out []string
	for seed := uint64(1); seed <= 2; seed++ {
		r, _ := fuzz.Try(seed, fuzz.Config{Steps: 40, Nodes: 3, Profile: "all"}, seed == 2, nil)
		out = append(out, r.Hash)
	}
	return out
}

const childEnvVar = "TOWTANK_FUZZ_CHILD"

// The same seed gives the same hash in every run, whatever GOMAXPROCS is, in other processes, and under the race
// detector if the test runs under it.
func TestSameHash(t *testing.T) {
	slow.Test(t)
	want := sampleHashes(t)
	if os.Getenv(childEnvVar) != "" {
		for _, h := range want {
			os.Stdout.WriteString("hash=" + h + "\n")
		}
		return
	}
	before := runtime.GOMAXPROCS(0)
	defer runtime.GOMAXPROCS(before)
	runs := 4
	if *long {
		runs = 20
	}
	for i := range runs {
		runtime.GOMAXPROCS(1 + i%2)
		if got := sampleHashes(t); !slices.Equal(got, want) {
			t.Fatalf("run %d: got %v, want %v", i+1, got, want)
		}
	}
	for _, procs := range []string{"1", "2"} {
		c := exec.Command(os.Args[0], "-test.run", "^TestSameHash$", "-test.v")
		c.Env = append(os.Environ(), childEnvVar+"=1", "GOMAXPROCS="+procs)
		data, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, data)
		}
		if got := hashLines(string(data)); !slices.Equal(got, want) {
			t.Errorf("another process, GOMAXPROCS=%s: got %v, want %v", procs, got, want)
		}
	}
}

func hashLines(text string) []string {
	var out []string
	for line := range strings.Lines(text) {
		if h, ok := strings.CutPrefix(strings.TrimSpace(line), "hash="); ok {
			out = append(out, h)
		}
	}
	return out
}

// failingScenario has a wrong expectation, among many irrelevant steps.
const failingScenario = `option tunnel=vxlan
nodes n1 n2 n3
external ext
label node/n2 zone=a
pod default/a node=n1 app=x
pod default/b node=n2 app=x serve=8080/tcp
apply svc.yaml
for I in 1..3 {
  pod default/c$I node=n3 app=y
  step 3
}
settle
probe default/a -> default/b
agent n2 restart
settle
probe default/a -> default/b expect reject
advance 20s
-- svc.yaml --
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec: {selector: {app: x}, ports: [{port: 80, targetPort: 8080}]}
`

// Shrink removes everything that is irrelevant to the failure: loops, options, nodes, objects, and options of steps.
func TestShrink(t *testing.T) {
	f, err := lang.Parse("failing.scenario", []byte(failingScenario))
	if err != nil {
		t.Fatal(err)
	}
	s, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: 7})
	if err != nil {
		t.Fatal(err)
	}
	const want = `nodes n1 n2
pod default/a node=n1
pod default/b node=n2
settle
probe default/a -> default/b expect reject
`
	got := string(s.File.Format())
	if s.Finding.What != "expectation of probe" || s.Seed != 1 || len(s.File.Lines) > 5 || len(s.File.Files) > 0 {
		t.Errorf("%s, seed %d:\n%s\nwant something like\n%s", s.Finding.What, s.Seed, got, want)
	}
	text := fuzz.Text(s.File, s.Seed, &s.Finding, 4711, "")
	back, err := lang.Parse("small", text)
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if seed, ok, err := fuzz.SeedOf(back); err != nil || !ok || seed != s.Seed {
		t.Errorf("the file says seed %d:\n%s", seed, text)
	}
	if run := fuzz.Do(back, fuzz.RunOptions{Seed: s.Seed}); len(run.Findings) == 0 {
		t.Errorf("the file does not fail:\n%s", text)
	}
}

// Shrinking a scenario that does not fail is an error.
func TestShrinkNothing(t *testing.T) {
	f, err := lang.Parse("passing.scenario", []byte("nodes n1\nsettle\n"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: 1}); err == nil {
		t.Error("want an error")
	}
}

// The error for an invalid configuration lists the allowed values.
func TestInvalidConfig(t *testing.T) {
	for _, c := range []fuzz.Config{{Steps: 1, Nodes: 3, Profile: "all"}, {Steps: 300, Nodes: 0, Profile: "all"},
		{Steps: 300, Nodes: 3, Profile: "al"}} {
		if err := c.Check(); err == nil || (!strings.Contains(err.Error(), "allowed") &&
			!strings.Contains(err.Error(), "known")) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Results of several campaigns can be merged. Each seed counts once, and each group of findings is listed once.
func TestMerge(t *testing.T) {
	const lines = `{"v":1,"kind":"seed","seed":1,"steps":10,"virtual_ns":1000000000,"reached":["a"]}
{"v":1,"kind":"seed","seed":2,"steps":10,"findings":[{"what":"invariant 5","about":"x","line":3,"detail":"d"}],"reached":["b"]}
`
	const more = `{"v":1,"kind":"seed","seed":2,"steps":10,` +
		`"findings":[{"what":"invariant 5","about":"x","line":3,"detail":"d"}]}
{"v":1,"kind":"seed","seed":3,"steps":10,"findings":[{"what":"invariant 5","about":"x","line":4,"detail":"e"}],"reached":["a","c"]}
{"v":1,"kind":"later"}
`
	s := fuzz.NewSummary()
	for _, text := range []string{lines, more} {
		if err := s.Merge("x", strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
	}
	if s.Seeds != 3 || s.Failed != 2 || len(s.Sorts()) != 1 || s.Sorts()[0].Seeds != 2 || len(s.Reached) != 3 {
		t.Errorf("%+v", s)
	}
	if err := s.Merge("y", strings.NewReader("no JSON\n")); err == nil || !strings.Contains(err.Error(), "y:1") {
		t.Errorf("a line that is no JSON: %v", err)
	}
}
