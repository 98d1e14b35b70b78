//go:build unix

package docs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/onsi/gomega"
)

var goBlock = regexp.MustCompile("(?ms)^```go\n(package .*?)^```")

// kustomizationTest needs the renderer, which a test builds from the module cache.
const kustomizationTest = `package shop

import (
	"testing"

	"towtank/tank"
)

func TestKustomization(t *testing.T) {
	tank.Start(t).Apply("app").Do("get service default/blue-web")
}
`

// programsTest needs the programs of real nodes, which a test builds from the module cache.
const programsTest = `package network

import (
	"testing"

	"towtank/e2e/netns"
)

func TestPrograms(t *testing.T) {
	if err := netns.Programs(); err != nil {
		t.Fatal(err)
	}
}
`

// The commands in go.md and suites.md must work outside the checkout. Git is configured to fetch their repository from
// the local disk.
func TestReadmeInstallsFromGit(t *testing.T) {
	if os.Getenv("TOWTANK_README") == "" {
		t.Skip("part of make readme: it compiles Towtank again")
	}
	g := gomega.NewWithT(t)
	host := t.TempDir()
	module := t.TempDir()
	bin := t.TempDir()
	page := readPage(t, "simulator/go.md")
	shell := func(dir, script string) string {
		t.Helper()
		c := exec.Command("sh", "-ec", script)
		c.Dir = dir
		out, err := c.CombinedOutput()
		g.Expect(err).NotTo(gomega.HaveOccurred(), "%s\n%s", script, out)
		return string(out)
	}
	// The fixed date gives the same files the same commit, so that Go's caches serve the next run.
	for name, value := range map[string]string{
		"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": "url.file://" + host + "/.insteadOf",
		"GIT_CONFIG_VALUE_0": "https://git.example/", "GIT_CONFIG_GLOBAL": os.DevNull, "GOBIN": bin,
		"GIT_AUTHOR_DATE": "@1700000000 +0000", "GIT_COMMITTER_DATE": "@1700000000 +0000",
		"REPOSITORY": filepath.Join(host, "towtank.git"),
	} {
		t.Setenv(name, value)
	}
	commit := shell("..", `git init -q --bare "$REPOSITORY"
		export GIT_DIR="$REPOSITORY" GIT_WORK_TREE=.
		git add --all
		git -c user.name=test -c user.email=test@example.com commit -q -m test
		git rev-parse HEAD`)

	g.Expect(os.Mkdir(filepath.Join(module, "app"), 0o755)).To(gomega.Succeed())
	for name, text := range map[string]string{
		"shop_test.go": goBlock.FindStringSubmatch(page)[1], "app_test.go": kustomizationTest,
		"app/kustomization.yaml": "{namePrefix: blue-, resources: [web.yaml]}",
		"app/web.yaml":           "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}",
	} {
		g.Expect(os.WriteFile(filepath.Join(module, name), []byte(text), 0o644)).To(gomega.Succeed())
	}
	var script strings.Builder
	for _, block := range shellBlock.FindAllStringSubmatch(page, -1) {
		script.WriteString(strings.ReplaceAll(block[1], "COMMIT", strings.TrimSpace(commit)))
	}
	t.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	out := shell(module, script.String())
	g.Expect(out).To(gomega.MatchRegexp(`(?m)^ok\s+example.com/shop\s`))
	g.Expect(out).To(gomega.MatchRegexp(`\d{3,} passed, 0 failed`))
	g.Expect(filepath.Join(bin, "towtank")).To(gomega.BeARegularFile())

	t.Setenv("TOWTANK_PROGRAMS", "")
	guide := readPage(t, "simulator/suites.md")
	follow(t, module, guide)
	followOnRealNodes(t, module, guide)
	file := filepath.Join(module, "network", "programs_test.go")
	g.Expect(os.WriteFile(file, []byte(programsTest), 0o644)).To(gomega.Succeed())
	t.Setenv("TMPDIR", t.TempDir()) // for the programs
	g.Expect(shell(module, "go test -v -run Programs ./network")).To(gomega.ContainSubstring("PASS: TestPrograms"))
}
