//go:build linux

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"
)

// A target that needs Helm fails, although the caller has it.
func TestOnlyNamedProgramsAreFound(t *testing.T) {
	for _, program := range append([]string{"dpkg-query"}, named...) {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err) // make test does not need Debian or a C compiler; CI has both
		}
	}
	g, tools := NewWithT(t), t.TempDir()
	g.Expect(os.WriteFile(filepath.Join(tools, "helm"), []byte("#!/bin/sh\n"), 0o755)).To(Succeed())
	t.Setenv("PATH", tools+":"+os.Getenv("PATH"))
	t.Setenv("TOWTANK_CACHE", t.TempDir())
	t.Chdir(t.TempDir())
	const makefile = `
plain: ; @test $$(id -u) != 0 && test -z "$$TOWTANK_CACHE" && echo a | grep -q a
charts: ; @helm 2>/dev/null
`
	g.Expect(os.WriteFile("Makefile", []byte(makefile), 0o644)).To(Succeed())
	g.Expect(exec.Command("git", "init").Run()).To(Succeed())
	g.Expect(exec.Command("make", "charts").Run()).To(Succeed())

	g.Expect(run([]string{"plain"})).To(Succeed())
	g.Expect(run([]string{"charts"})).To(MatchError(ContainSubstring("exit status 2")))
}
