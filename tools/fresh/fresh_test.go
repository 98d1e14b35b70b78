//go:build linux

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"
)

// inEmptyCheckout changes to a new git repository.
func inEmptyCheckout(t *testing.T) {
	for _, program := range append([]string{"dpkg-query"}, requiredPrograms...) {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err) // make test does not need Debian or a C compiler; CI has both
		}
	}
	g := NewWithT(t)
	cache := t.TempDir()
	g.Expect(os.Chmod(filepath.Dir(cache), 0o755)).To(Succeed()) // the new user must be able to enter it
	t.Setenv("TOWTANK_CACHE", cache)
	t.Chdir(t.TempDir())
	g.Expect(os.WriteFile("README.md", nil, 0o644)).To(Succeed())
	g.Expect(exec.Command("git", "init").Run()).To(Succeed())
}

// A command that needs Helm fails, although the caller has it.
func TestOnlyNamedProgramsAreFound(t *testing.T) {
	inEmptyCheckout(t)
	g := NewWithT(t)
	tools := t.TempDir()
	g.Expect(os.WriteFile(filepath.Join(tools, "helm"), []byte("#!/bin/sh\n"), 0o755)).To(Succeed())
	t.Setenv("PATH", tools+":"+os.Getenv("PATH"))
	g.Expect(exec.Command("sh", "-c", "helm").Run()).To(Succeed())

	g.Expect(run([]command{{line: "echo a | grep -q a"}})).To(Succeed())
	g.Expect(run([]command{{line: "helm 2>/dev/null"}})).To(MatchError(ContainSubstring("exit status 127")))
}

// Every Debian machine has ldconfig, but not in the PATH of an ordinary user.
func TestInstalledProgramsAreFoundOnRequest(t *testing.T) {
	inEmptyCheckout(t)
	NewWithT(t).Expect(run([]command{
		{line: "! command -v ldconfig"},
		{line: "command -v ldconfig >/dev/null", allPrograms: true},
	})).To(Succeed())
}

func TestUserInheritsOnlyProxySettings(t *testing.T) {
	inEmptyCheckout(t)
	t.Setenv("CGO_ENABLED", "0")
	t.Setenv("GOFLAGS", "-trimpath")
	t.Setenv("TZ", "Asia/Kolkata")
	t.Setenv("GOPROXY", "off")
	t.Setenv("NO_PROXY", "localhost")
	NewWithT(t).Expect(run([]command{
		{line: `test -z "$CGO_ENABLED$GOFLAGS$TZ$TOWTANK_CACHE"`},
		{line: `test "$GOPROXY $NO_PROXY" = "off localhost"`},
		{line: `test "$(id -u)" != 0`},
		{line: `test -e README.md && test ! -e .git && pwd | grep -q ' '`},
	})).To(Succeed())
}
