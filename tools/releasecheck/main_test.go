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
	"testing"

	. "github.com/onsi/gomega"
)

func TestContinuesAndResumes(t *testing.T) {
	g := NewWithT(t)
	all, dir := []check{{name: "a"}, {name: "b"}, {name: "c"}, {name: "d"}}, t.TempDir()
	// release runs the checks at a commit. The target fails fails, and the target interrupts gets a Ctrl-C.
	release := func(commit, fails, interrupts string, only ...string) (ran []string, table string, passed bool) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		results, err := openResults(dir)
		g.Expect(err).NotTo(HaveOccurred())
		r := runner{results: results, out: io.Discard, commit: func() string { return commit }}
		r.make = func(_ context.Context, _ io.Writer, args ...string) error {
			ran = append(ran, args[0])
			switch args[0] {
			case interrupts:
				interrupt()
			case fails:
				return errors.New("exit status 2")
			}
			return nil
		}
		due, err := r.due(all, only)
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

// Every target that testing.md lists for particular changes is a check, and make knows every check's targets.
func TestChecksAreTheDocumentedTargets(t *testing.T) {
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
