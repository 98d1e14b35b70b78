// Command benchcheck runs the benchmarks of make bench-real on the last release and on the working tree, in turn. It
// fails if a ratio to a baseline is more than 25% above that of the release. Such ratios depend on the processor, so
// only results from the same run can be compared.
//
//	benchcheck -release d45b3646 -kube-proxy bin/kube-proxy
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
)

// benchmark is one call of go test.
type benchmark struct {
	name, pkg string
	// rounds is the value of -benchtime, and count that of -count.
	rounds, count int
}

const (
	oneAgent     = "./agent/shell/daemon"
	severalNodes = "./e2e/netns"
)

var benchmarks = []benchmark{
	{name: "ColdStart", pkg: oneAgent, rounds: 1, count: 3},
	{name: "IdleAmongServices", pkg: oneAgent, rounds: 1, count: 1},
	{name: "ServiceUpdate", pkg: oneAgent, rounds: 200, count: 1},
	{name: "PolicyChange", pkg: oneAgent, rounds: 200, count: 1},
	{name: "PolicyColdStart", pkg: oneAgent, rounds: 7, count: 1},
	{name: "PodsAtOnce", pkg: severalNodes, rounds: 5, count: 1},
	{name: "SwitchRestart", pkg: severalNodes, rounds: 10, count: 1},
	{name: "EgressDeath", pkg: severalNodes, rounds: 30, count: 1},
}

func main() {
	release := flag.String("release", "", "the commit to compare with")
	kubeProxy := flag.String("kube-proxy", "", "the path of kube-proxy")
	only := flag.String("only", ".", "run only the benchmarks whose names match this regular expression")
	flag.Parse()
	selection, err := regexp.Compile(*only)
	if err != nil || *release == "" || *kubeProxy == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := check(*release, *kubeProxy, selection); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// check runs the selected benchmarks in both trees, and prints the comparison.
func check(release, kubeProxy string, selection *regexp.Regexp) error {
	releaseDir, err := os.MkdirTemp("", "towtank-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(releaseDir)
	if err := extract(release, releaseDir); err != nil {
		return err
	}
	released := &tree{name: release, dir: releaseDir}
	current := &tree{name: "the working tree", dir: "."}
	trees := []*tree{released, current}
	for _, t := range trees {
		if err := t.command("make", "build").Run(); err != nil {
			return fmt.Errorf("building %s: %w", t.name, err)
		}
	}
	var selected []row
	var failures error
	for _, b := range benchmarks {
		if !selection.MatchString(b.name) {
			continue
		}
		selected = append(selected, rowsOf(b.name)...)
		for _, t := range trees {
			failures = errors.Join(failures, t.measure(b, kubeProxy))
		}
	}
	report, err := compare(selected, parseResults(released.output.String()), parseResults(current.output.String()))
	fmt.Print(report)
	return errors.Join(failures, err)
}

// extract writes the files of a commit into dir.
func extract(commit, dir string) error {
	archive := filepath.Join(dir, "source.tar")
	for _, args := range [][]string{{"git", "archive", "-o", archive, commit}, {"tar", "-xf", archive, "-C", dir}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("extracting %s: %w: %s", commit, err, out)
		}
	}
	return nil
}

// tree is one version of Towtank's source.
type tree struct {
	name, dir string
	// output is what its benchmarks have printed.
	output bytes.Buffer
}

func (t *tree) command(program string, args ...string) *exec.Cmd {
	c := exec.Command(program, args...)
	c.Dir = t.dir
	c.Stdout = os.Stdout
	c.Stderr = os.Stderr
	return c
}

// measure runs the tree's own version of a benchmark, with the tree's own programs.
func (t *tree) measure(b benchmark, kubeProxy string) error {
	programs, err := filepath.Abs(filepath.Join(t.dir, "bin"))
	if err != nil {
		return err
	}
	if kubeProxy, err = filepath.Abs(kubeProxy); err != nil {
		return err
	}
	fmt.Printf("%s of %s:\n", b.name, t.name)
	c := t.command("go", "test", "-run=^$", "-timeout=1h", "-bench=^Benchmark"+b.name+"$",
		fmt.Sprintf("-benchtime=%dx", b.rounds), fmt.Sprintf("-count=%d", b.count), b.pkg)
	c.Env = append(os.Environ(), "TOWTANK_PROGRAMS="+programs,
		"TOWTANK_AGENT="+filepath.Join(programs, "towtank-agent"), "TOWTANK_KUBE_PROXY="+kubeProxy)
	c.Stdout = io.MultiWriter(os.Stdout, &t.output)
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s of %s: %w", b.name, t.name, err)
	}
	return nil
}
