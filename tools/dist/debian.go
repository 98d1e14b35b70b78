package main

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// suite is the Debian that deploy/Dockerfile builds on.
const suite = "trixie"

// base is what scripts and people need of Debian's slim image.
var basePackages = []string{
	"base-files", "bash", "coreutils", "dash", "findutils", "grep", "mawk", "netbase", "sed", "util-linux",
}

// unusedFiles files are left out; each package's copyright stays.
var unusedFiles = regexp.MustCompile(`^(dev/.|var/(cache|lib/apt|run|lock)|etc/(apt|hostname|resolv.conf)|` +
	`usr/share/(man|info|locale|lintian)/)`)

// postInstallFiles is what the scripts of the packages would make. They are only unpacked, which works for any architecture
// and without root. A link is made if the image has its target.
var postInstallFiles = []entry{
	{name: "etc/passwd", text: "root:x:0:0:root:/root:/bin/bash\n"}, {name: "etc/group", text: "root:x:0:\n"},
	{name: "var/run", link: "/run"}, {name: "usr/bin/awk", link: "/usr/bin/mawk"},
	{name: "usr/sbin/ovs-vswitchd", link: "/usr/lib/openvswitch-switch/ovs-vswitchd"},
	{name: "usr/sbin/iptables", link: nft}, {name: "usr/sbin/ip6tables", link: nft},
	{name: "usr/sbin/iptables-save", link: nft}, {name: "usr/sbin/ip6tables-save", link: nft},
	{name: "usr/sbin/iptables-restore", link: nft}, {name: "usr/sbin/ip6tables-restore", link: nft},
}

const nft = "/usr/sbin/xtables-nft-multi"

// listPackages writes which packages an image has where scanners for vulnerabilities look.
const listPackages = `d="$1/var/lib/dpkg/status.d"; mkdir -p "$d"; for p in "$1"/var/cache/apt/archives/*.deb; do ` +
	`dpkg-deb -f "$p" >"$d/$(dpkg-deb -f "$p" Package)"; done`

// packages returns those that a target of the Dockerfile installs.
func (r *release) packages(target string) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(r.root, "deploy/Dockerfile"))
	if err != nil {
		return nil, err
	}
	m := regexp.MustCompile(` AS ` + target + `\n.*--no-install-recommends (.*?) &&`).FindSubmatch(text)
	if m == nil {
		return nil, fmt.Errorf("deploy/Dockerfile: the target %s installs no packages", target)
	}
	return slices.Concat(basePackages, strings.Fields(string(m[1]))), nil
}

// mirrors returns those of this machine if it is Debian, with that of security updates; else none, for Debian's own.
func mirrors() (out []string) {
	list, _ := exec.Command("apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)").Output()
	for _, of := range []struct{ label, suite string }{{"Debian", suite}, {"Debian-Security", suite + "-security"}} {
		if m := regexp.MustCompile(`(?m)^` + of.label + ` (\S+)$`).FindSubmatch(list); m != nil {
			out = append(out, fmt.Sprintf("deb %s %s main", m[1], of.suite))
		}
	}
	return out
}

// debianLayer returns the file of an image's lower layer.
func (r *release) debianLayer(target, arch string) (string, error) {
	packages, err := r.packages(target)
	if err != nil {
		return "", err
	}
	recipe := sha256.Sum256(fmt.Append(nil, suite, packages, unusedFiles, postInstallFiles))
	layer := filepath.Join(r.cache, fmt.Sprintf("%s-%s-%x.tar.gz", target, arch, recipe[:4]))
	if _, err := os.Stat(layer); err == nil {
		return layer, nil
	}
	whole := filepath.Join(r.work, "debian.tar")
	args := append([]string{"--quiet", "--mode=chrootless", "--variant=extract", "--architectures=" + arch,
		"--include=" + strings.Join(packages, ","), "--extract-hook=" + listPackages, suite, whole}, mirrors()...)
	env := []string{fmt.Sprint("SOURCE_DATE_EPOCH=", r.time.Unix())}
	if _, err := r.command(env, "mmdebstrap", args...); err != nil {
		return "", err
	}
	f, err := os.Open(whole)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if err := os.MkdirAll(r.cache, 0o755); err != nil {
		return "", err
	}
	return layer, writeArchive(layer, func(w *tar.Writer) error { return r.slim(w, tar.NewReader(f)) })
}

// slim copies the files that are used, as root's, and adds what is postInstallFiles.
func (r *release) slim(to *tar.Writer, from *tar.Reader) error {
	has := map[string]bool{"": true}
	for {
		h, err := from.Next()
		if err == io.EOF {
			return r.add(to, slices.DeleteFunc(slices.Clone(postInstallFiles), func(e entry) bool { return !has[e.link] })...)
		} else if err != nil {
			return err
		}
		name := path.Clean(h.Name)
		file := path.Base(name)
		switch {
		case unusedFiles.MatchString(name):
		case strings.HasPrefix(name, "usr/share/doc/") && h.Typeflag == tar.TypeReg && file != "copyright":
		default:
			has["/"+name], h.Uid, h.Gid, h.Uname, h.Gname = true, 0, 0, "", ""
			if err := to.WriteHeader(h); err != nil {
				return err
			}
			if _, err := io.Copy(to, from); err != nil {
				return err
			}
		}
	}
}
