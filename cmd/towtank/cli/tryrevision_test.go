package cli_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/lib/slow"
)

// repository commits files to the branch main of a new repository, and makes it the working directory.
func repository(t *testing.T, files map[string]string) string {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err) // go test ./... needs only Go; CI has git
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("GIT_CONFIG_NOSYSTEM", "1")
	root := dir(t, files)
	t.Chdir(root)
	runGit(t, "init", "-b", "main")
	commit(t)
	return root
}

func commit(t *testing.T) {
	runGit(t, "add", "-A")
	runGit(t, "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "test")
}

func runGit(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command("git", args...).CombinedOutput()
	NewWithT(t).Expect(err).NotTo(HaveOccurred(), "%s", out)
	return string(out)
}

func rewrite(t *testing.T, name, text string) {
	t.Helper()
	NewWithT(t).Expect(os.MkdirAll(filepath.Dir(name), 0o755)).To(Succeed())
	NewWithT(t).Expect(os.WriteFile(name, []byte(text), 0o755)).To(Succeed())
}

func expectTry(t *testing.T, line string, code int, want ...string) {
	t.Helper()
	got, out, errs := call(t, "", append([]string{"try"}, strings.Fields(line)...)...)
	if got != code {
		t.Errorf("try %s: status %d, want %d\n%s%s", line, got, code, out, errs)
	}
	contains(t, "try "+line, unwrapped(out)+errs, want...)
}

// watchedServer returns the address of a server that fails the test if anything connects to it.
func watchedServer(t *testing.T) string {
	var asked atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) }))
	t.Cleanup(func() {
		server.Close()
		NewWithT(t).Expect(asked.Load()).To(BeZero(), "requests")
	})
	return server.URL
}

func TestTryAgainstARevision(t *testing.T) {
	slow.Test(t)
	g := NewWithT(t)
	open := deployment("client") + api
	root := repository(t, map[string]string{
		"deploy/web.yaml": open, "deploy/notes.txt": "", "wrong/web.yaml": open + "---\na: [\n",
		"base/web.conf": open, "base/kustomization.yaml": "resources: [web.conf]\n",
		"prod/kustomization.yaml": "resources: [../base]\n", "out/kustomization.yaml": "resources: [../../base]\n",
		"lfs/web.yaml": "version https://git-lfs.github.com/spec/v1\n", ".gitattributes": "*.yaml filter=spy\n",
	})
	g.Expect(os.Symlink("deploy", "current")).To(Succeed())
	commit(t)
	scratch := t.TempDir()
	t.Setenv("TMPDIR", scratch)
	spy := "touch " + filepath.Join(scratch, "ran")
	for _, setting := range []string{"filter.spy.smudge", "filter.spy.clean", "core.fsmonitor"} {
		runGit(t, "config", setting, spy)
	}
	rewrite(t, ".git/hooks/post-checkout", "#!/bin/sh\n"+spy+"\n")
	index, err := os.ReadFile(".git/index")
	g.Expect(err).NotTo(HaveOccurred())

	expectTry(t, "deploy/ --against main", 0)
	expectTry(t, "prod --against main", 0)
	rewrite(t, "deploy/deny.yaml", denyAPI)
	rewrite(t, "base/web.conf", open+denyAPI)
	rewrite(t, "new/web.yaml", open)
	for _, name := range []string{"wrong/web.yaml", "lfs/web.yaml"} {
		rewrite(t, name, open)
	}
	rewrite(t, "out/kustomization.yaml", "resources: [../base]\n")
	for _, input := range []string{"deploy/", "current", "prod", "prod/kustomization.yaml",
		filepath.Join(root, "deploy"),
		"deploy/web.yaml deploy/deny.yaml"} {
		expectTry(t, input+" --against HEAD~0", 1, "deny-api")
	}
	expectTry(t, "new --against main", 0, "main has no manifests in new", "GAINED", "default/api:80")
	expectTry(t, "wrong --against main", 2, "main:wrong/web.yaml:")
	expectTry(t, "lfs --against main", 2, "main:lfs/web.yaml: its content is in Git LFS")
	expectTry(t, "out --against main", 2, "main:out/kustomization.yaml refers to ../../base, which is outside")
	expectTry(t, "deploy --against mian", 2, "mian: no such file or directory, and no such revision")
	expectTry(t, "deploy --against=--output=x", 2, "does not start with a dash")
	expectTry(t, "deploy --against=", 2, "--against: found an empty value")
	expectTry(t, "- --against main", 2, "must be files or directories")

	// A link that has a new target is compared with its old one.
	g.Expect(os.Remove("current")).To(Succeed())
	rewrite(t, "next/web.yaml", open+denyAPI)
	g.Expect(os.Symlink("next", "current")).To(Succeed())
	expectTry(t, "current --against main", 1, "deny-api")

	// A file wins over a revision of the same name.
	rewrite(t, "main", open+denyAPI)
	expectTry(t, "deploy --against main", 0)

	// In a hook, git sets GIT_DIR.
	t.Setenv("GIT_DIR", filepath.Join(root, ".git"))
	t.Chdir("deploy")
	expectTry(t, ". --against main", 1, "deny-api")

	g.Expect(os.ReadDir(scratch)).To(BeEmpty(), "a hook or filter ran, or a copy was left behind")
	g.Expect(os.ReadFile(filepath.Join(root, ".git/index"))).To(Equal(index))
}

func TestTryAgainstASubmodule(t *testing.T) {
	open := deployment("client") + api
	inner := repository(t, map[string]string{"web.yaml": open})
	repository(t, map[string]string{"README": ""})
	runGit(t, "-c", "protocol.file.allow=always", "submodule", "add", inner, "deploy/web")
	commit(t)
	rewrite(t, "deploy/web/web.yaml", open+denyAPI)
	expectTry(t, "deploy --against main", 1, "deny-api")
}

func TestTryFetchesNothingInAPartialClone(t *testing.T) {
	origin := repository(t, map[string]string{"web.yaml": api})
	rewrite(t, "web.yaml", api+denyAPI)
	commit(t)
	runGit(t, "config", "uploadpack.allowFilter", "true")
	t.Chdir(t.TempDir())
	runGit(t, "clone", "--filter=blob:none", "file://"+origin, ".")
	runGit(t, "remote", "set-url", "origin", watchedServer(t))
	expectTry(t, ". --against HEAD~1", 2, "HEAD~1:web.yaml: this clone lacks the file's content")
}

func TestTryRendersHelmChartsOffline(t *testing.T) {
	needHelm(t)
	chart := func(name, more string) string { return "apiVersion: v2\nversion: 1.0.0\nname: " + name + "\n" + more }
	needs := func(name string) string {
		return "dependencies: [{name: " + name + ", version: 1.0.0, repository: 'file://../" + name + "'}]\n"
	}
	repository(t, map[string]string{
		"shop/Chart.yaml": chart("shop", needs("web")), "shop/templates/client.yaml": deployment("client"),
		"shop/values.schema.json": `{"$ref": "` + watchedServer(t) + `/schema.json"}`,
		"web/Chart.yaml":          chart("web", needs("lib")), "web/templates/web.yaml": api + `{{ include "more" . }}`,
		"lib/Chart.yaml": chart("lib", "type: library\n"), "lib/templates/_more.tpl": `{{ define "more" }}{{ end }}`,
	})
	rewrite(t, "lib/templates/_more.tpl", `{{ define "more" }}`+"\n"+denyAPI+`{{ end }}`)
	expectTry(t, "shop --against main", 1, "deny-api")
	NewWithT(t).Expect(runGit(t, "status", "--short")).To(Equal(" M lib/templates/_more.tpl\n"))
}

// Each case names the test's server in another place. Some hide the URL from anything that only reads the files.
func TestTryFetchesNothingForAKustomization(t *testing.T) {
	slow.Test(t)
	url := watchedServer(t)
	builtin := func(kind, rest string) string {
		return "{apiVersion: builtin, kind: " + kind + ", metadata: {name: t}, " + rest + "}"
	}
	patcher := builtin("PatchTransformer", "path: 'URL/p.yaml'")
	const refused = "nothing is fetched here"
	for _, c := range []struct{ kustomization, conf, want string }{
		{"transformers: [t.conf]", patcher, refused},
		{"validators: [t.conf]", patcher, refused},
		{`transformers: ["` + patcher + `"]`, "", refused},
		{"transformers: [patched]", "", refused},
		{"generators: [t.conf]", builtin("ConfigMapGenerator", "files: ['a=URL/a']"), refused},
		{"transformers: [t.conf]", builtin("ReplacementTransformer", "replacements: [{path: 'URL/r'}]"), refused},
		{"patches: [{path: 'URL/p'}]", "", refused},
		{"openapi: {path: 'URL/s'}", "", refused},
		{"crds: ['URL/c']", "", refused},
		{"configurations: ['URL/c']", "", refused},
		{"secretGenerator: [{name: s, envs: ['URL/e']}]", "", refused},
		{"components: ['URL/org/repo.git//dir?ref=v1']", "", refused},
		{`components: ["URL/org/repo.git//dir?\n"]`, "", "no 'git' program"},
		{"helmCharts: [{name: c, repo: 'URL'}]", "", "add --pull"},
	} {
		files := map[string]string{
			"web.yaml": api, "kustomization.yaml": "resources: [web.yaml]\n" + c.kustomization, "t.conf": c.conf,
			"patched/t.yaml": builtin("PatchTransformer", "path: p.yaml"),
			"patched/kustomization.yaml": "resources: [t.yaml]\npatches: [{target: {name: t}, " +
				`patch: '[{"op": "replace", "path": "/path", "value": "URL/p.yaml"}]'}]`,
		}
		for name, text := range files {
			files[name] = strings.ReplaceAll(text, "URL", url)
		}
		t.Run(c.kustomization, func(t *testing.T) {
			t.Chdir(dir(t, files))
			expectTry(t, ".", 2, c.want)
		})
	}
}
