package main

import (
	"bufio"
	"debug/elf"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// made runs dist for the given parts and this machine's platform, and returns the output directory.
func made(t *testing.T, parts string) string {
	dir := t.TempDir()
	must(t, run(t.Context(), []string{"-root=../..", "-o=" + dir, "-parts=" + parts,
		"-platforms=" + runtime.GOOS + "/" + runtime.GOARCH}))
	shell(t, dir, "sha256sum -c checksums.txt", "OK")
	return dir
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs a command line in dir. It fails the test unless the command succeeds and its output contains want.
func shell(t *testing.T, dir, line, want string) {
	t.Helper()
	c := exec.Command("sh", "-ec", line)
	c.Dir = dir
	if out, err := c.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
		t.Fatalf("%s: %v; want %q in\n%s", line, err, want, out[max(0, len(out)-2000):])
	}
}

// works checks that the towtank command in the directory bin works outside a checkout.
func works(t *testing.T, bin string) {
	r := &release{root: "../.."}
	must(t, r.prepare())
	home := t.TempDir()
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	must(t, os.WriteFile(filepath.Join(home, "web.yaml"),
		[]byte("apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: web}]}\n"),
		0o600))
	shell(t, home, "towtank --version", "towtank version "+r.version)
	shell(t, home, "kubectl-towtank trace --help", "kubectl towtank trace")
	shell(t, home, "towtank run builtin:", " passed")
	shell(t, home, "towtank init && towtank run *.scenario", "")
	shell(t, home, "towtank try web.yaml", "outside the cluster")

	view := exec.Command("towtank", "view", "--no-browser", "web.yaml")
	view.Dir = home
	out, err := view.StdoutPipe()
	must(t, err)
	must(t, view.Start())
	defer func() { _, _ = view.Process.Kill(), view.Wait() }()
	first, err := bufio.NewReader(out).ReadString(' ')
	must(t, err)
	answer, err := http.Get(strings.TrimSpace(first))
	must(t, err)
	defer answer.Body.Close()
	if page, _ := io.ReadAll(answer.Body); !strings.Contains(string(page), "<script") {
		t.Errorf("view answers %s: %.200s", answer.Status, page)
	}
}

func TestArchive(t *testing.T) {
	dir := made(t, "cli")
	shell(t, dir, "tar -xzf towtank_*.tar.gz && cat LICENSE completions/towtank.zsh", "#compdef towtank")
	works(t, dir)
}

func TestDebianPackage(t *testing.T) {
	dir := made(t, "cli")
	shell(t, dir, `mkdir -p root/var/lib/dpkg && dpkg --force-not-root --root=root --log=/dev/null -i *.deb &&
		cat root/usr/share/bash-completion/completions/towtank`, "__start_towtank")
	works(t, filepath.Join(dir, "root/usr/bin"))
}

func TestCNIPlugins(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the plugins run only on Linux")
	}
	r := &release{ctx: t.Context(), root: "../..", work: t.TempDir()}
	plugins, err := r.cniPlugins(platform{runtime.GOOS, runtime.GOARCH})
	must(t, err)
	for _, plugin := range plugins {
		program, err := elf.Open(plugin.from)
		must(t, err)
		if program.Section(".interp") != nil {
			t.Errorf("%s is linked dynamically", plugin.name)
		}
		must(t, program.Close())
		const call = `echo '{"cniVersion":"1.1.0","name":"n","type":"t"}' | CNI_PATH=. CNI_COMMAND=`
		shell(t, r.work, call+"VERSION "+plugin.from, `"1.1.0"]`)
		shell(t, r.work, call+"STATUS "+plugin.from, "")
	}
}

// TestDebianCopyright packs a small file in place of the program, to avoid compiling it.
func TestDebianCopyright(t *testing.T) {
	r := &release{root: "../..", work: t.TempDir(), out: t.TempDir()}
	must(t, r.prepare())
	for _, s := range shells {
		must(t, os.WriteFile(filepath.Join(r.work, s.name), nil, 0o600))
	}
	must(t, r.debianPackage(filepath.Join(r.work, "bash"), "amd64"))
	shell(t, r.out, "dpkg-deb -x *.deb root && cat root/usr/share/doc/towtank/copyright", "Copyright")
}

// TestClone installs from a git clone, so it does not see uncommitted changes.
func TestClone(t *testing.T) {
	root, err := filepath.Abs("../..")
	must(t, err)
	dir := t.TempDir()
	shell(t, dir, "git clone -q 'file://"+root+"' clone && make -C clone install BINDIR=../bin && rm -rf clone", "")
	works(t, filepath.Join(dir, "bin"))
}

// TestPush needs mmdebstrap and helm, and needs root to run the programs in the images.
func TestPush(t *testing.T) {
	dir := made(t, "towtank,towtank-ovs,chart")
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	to := strings.TrimPrefix(server.URL, "http://") + "/network"
	must(t, run(t.Context(), []string{"-root=../..", "-o=" + dir, "-push=" + to}))

	r := &release{root: "../.."}
	must(t, r.prepare())
	shell(t, dir, "helm template oci://"+to+"/charts/towtank --plain-http --set image.registry="+to+
		" --version "+r.version, "image: "+to+"/towtank:"+r.version)
	for image, line := range map[string]string{
		"towtank": "towtank-agent --version; iptables -V; ip6tables-restore -V; nft -v; ls /usr/lib/cni/portmap",
		"towtank-ovs": "ovs-vswitchd -V; ovsdb-tool -V; setpriv -V; modprobe -V; ls /var/run/ " +
			"/var/lib/dpkg/status.d/kmod",
	} {
		tag, err := name.NewTag(to + "/" + image + ":" + r.version)
		must(t, err)
		img, err := remote.Image(tag, remote.WithPlatform(v1.Platform{OS: "linux", Architecture: runtime.GOARCH}))
		must(t, err)
		files := t.TempDir()
		unpack := exec.Command("tar", "-xC", files)
		unpack.Stdin = mutate.Extract(img)
		must(t, unpack.Run())
		shell(t, files, "chroot . /bin/sh -ec 'PATH=/usr/local/bin:/usr/sbin:/usr/bin; "+line+"'", "/")
	}
}

func TestRefuses(t *testing.T) {
	for arg, want := range map[string]string{
		"-push=network":            `REGISTRY: found "network"`,
		"-push=team/network":       `REGISTRY: found "team/network"`,
		"-push=https://a.example":  `REGISTRY: found "https://a.example"`,
		"-push=127.0.0.1:1":        "is missing: make dist writes it",
		"-platforms=windows/amd64": "allowed: linux/amd64",
	} {
		if err := run(t.Context(), []string{"-root=../..", "-o=" + t.TempDir(), arg}); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", arg, err, want)
		}
	}
}
