//go:build linux

package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	. "github.com/onsi/gomega"
)

func TestContinuesAndResumes(t *testing.T) {
	g := NewWithT(t)
	all, dir := []check{{name: "a"}, {name: "b"}, {name: "c"}, {name: "d"}}, t.TempDir()
	// release runs the checks at a commit. The target named by fails fails, and the target named by interrupts gets a
	// Ctrl-C.
	release := func(commit, fails, interrupts string, only ...string) (ran []string, table string, passed bool) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		results, err := openResults(dir)
		g.Expect(err).NotTo(HaveOccurred())
		r := runner{results: results, out: io.Discard, commit: func() string { return commit }}
		r.make = func(_ context.Context, _ lane, _ io.Writer, args ...string) error {
			ran = append(ran, args[0])
			switch args[0] {
			case interrupts:
				interrupt()
			case fails:
				return errors.New("exit status 2")
			}
			return nil
		}
		due, err := r.selectChecks(all, only)
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(r.run(ctx, due) != nil).To(Equal(interrupts != ""))
		var out strings.Builder
		passed = results.print(&out, all, commit)
		return ran, out.String(), passed
	}

	ran, table, passed := release("first", "b", "d")
	g.Expect(ran).To(HaveExactElements("a", "b", "c", "d"))
	g.Expect(table).To(MatchRegexp(`a +pass +first.*\nb +FAIL +first.*\nc +pass +first.*\nd +not run`))
	g.Expect(passed).To(BeFalse())

	ran, table, passed = release("second", "", "")
	g.Expect(ran).To(HaveExactElements("b", "d"))
	g.Expect(table).To(MatchRegexp(`a +pass +first.*\nb +pass +second`))
	g.Expect(table).To(ContainSubstring("4 passed (2 of them on another commit than second)"))
	g.Expect(passed).To(BeTrue())

	ran, _, passed = release("third", "a", "", "a")
	g.Expect(ran).To(HaveExactElements("a"))
	g.Expect(passed).To(BeFalse())
}

func TestLanes(t *testing.T) {
	g := NewWithT(t)
	results, err := openResults(t.TempDir())
	g.Expect(err).NotTo(HaveOccurred())
	r := runner{results: results, out: io.Discard, commit: func() string { return "head" }, workers: 2}
	var started sync.WaitGroup
	var ended atomic.Int32
	started.Add(3)
	r.make = func(_ context.Context, in lane, _ io.Writer, _ ...string) error {
		if in == alone && ended.Load() != 3 {
			return errors.New("a benchmark runs beside another check")
		}
		if in != alone { // each waits for the other two, so they must run side by side
			started.Done()
			started.Wait()
			ended.Add(1)
		}
		return nil
	}
	all := []check{{name: "bench", lane: alone}, {name: "e2e"}, {name: "soak", lane: background},
		{name: "museum", lane: background}}
	g.Expect(r.run(t.Context(), all)).To(Succeed())
	g.Expect(results.print(io.Discard, all, "head")).To(BeTrue())
}

// Every target that testing.md lists for particular changes is a check, and make knows every check's targets.
func TestChecksAreTheDocumentedTargets(t *testing.T) {
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip(err) // go test ./... needs only Go; make test has make
	}
	g := NewWithT(t)
	var targets []string
	for _, c := range checks {
		isVariable := func(argument string) bool { return strings.Contains(argument, "=") }
		targets = append(targets, slices.DeleteFunc(slices.Clone(c.arguments()), isVariable)...)
	}
	help, err := exec.Command("make", "-C", "../..", "help").Output()
	g.Expect(err).NotTo(HaveOccurred())
	for _, target := range targets {
		g.Expect(string(help)).To(ContainSubstring("\n  %s ", target))
	}

	page, err := os.ReadFile("../../docs/development/testing.md")
	g.Expect(err).NotTo(HaveOccurred())
	_, section, _ := strings.Cut(string(page), "## For particular changes")
	section, _, _ = strings.Cut(section, "\n## ")
	commands := regexp.MustCompile("`make ([a-z0-9 -]+)").FindAllStringSubmatch(section, -1)
	g.Expect(commands).NotTo(BeEmpty())
	for _, command := range commands {
		for target := range strings.FieldsSeq(command[1]) {
			if target != "manifests" { // it generates files, and tests nothing
				g.Expect(targets).To(ContainElement(target))
			}
		}
	}
}
