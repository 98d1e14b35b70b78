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

// suite is the Debian release on which deploy/Dockerfile is based.
const suite = "trixie"

// basePackages are the packages of Debian's slim image that scripts and interactive users need.
var basePackages = []string{
	"base-files", "bash", "coreutils", "dash", "findutils", "grep", "mawk", "netbase", "sed", "util-linux",
}

// unusedFiles matches the paths that are omitted from the images. The copyright file of each package is kept.
var unusedFiles = regexp.MustCompile(`^(dev/.|var/(cache|lib/apt|run|lock)|etc/(apt|hostname|resolv.conf)|` +
	`usr/share/(man|info|locale|lintian)/)`)

// postInstallFiles are the files that the installation scripts of the image's Debian packages would create. Those
// scripts do not run: the packages are only unpacked, which works for any architecture and without root. A symlink is
// added only if the image contains its target.
var postInstallFiles = []entry{
	{name: "etc/passwd", text: "root:x:0:0:root:/root:/bin/bash\n"}, {name: "etc/group", text: "root:x:0:\n"},
	{name: "var/run", link: "/run"}, {name: "usr/bin/awk", link: "/usr/bin/mawk"},
	{name: "usr/sbin/ovs-vswitchd", link: "/usr/lib/openvswitch-switch/ovs-vswitchd"},
	{name: "usr/sbin/iptables", link: nft}, {name: "usr/sbin/ip6tables", link: nft},
	{name: "usr/sbin/iptables-save", link: nft}, {name: "usr/sbin/ip6tables-save", link: nft},
	{name: "usr/sbin/iptables-restore", link: nft}, {name: "usr/sbin/ip6tables-restore", link: nft},
}

const nft = "/usr/sbin/xtables-nft-multi"

// listPackages is an mmdebstrap hook. It writes the metadata of each package to /var/lib/dpkg/status.d, where
// vulnerability scanners look for it.
const listPackages = `d="$1/var/lib/dpkg/status.d"; mkdir -p "$d"; for p in "$1"/var/cache/apt/archives/*.deb; do ` +
	`dpkg-deb -f "$p" >"$d/$(dpkg-deb -f "$p" Package)"; done`

// packages returns the Debian packages for a container image: basePackages, and the packages that deploy/Dockerfile
// installs. The target is the name of the image's build stage in the Dockerfile.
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

// mirrors returns apt source lines for the Debian and Debian-Security mirrors that this machine uses. On other
// distributions it returns nil, and mmdebstrap uses Debian's default mirrors.
func mirrors() (out []string) {
	list, _ := exec.Command("apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)").Output()
	for _, of := range []struct{ label, suite string }{{"Debian", suite}, {"Debian-Security", suite + "-security"}} {
		if m := regexp.MustCompile(`(?m)^` + of.label + ` (\S+)$`).FindSubmatch(list); m != nil {
			out = append(out, fmt.Sprintf("deb %s %s main", m[1], of.suite))
		}
	}
	return out
}

// debianLayer returns the path of a container image's base layer, a .tar.gz file of unpacked Debian packages. The
// target is the name of the image's build stage in deploy/Dockerfile. The layer is built with mmdebstrap unless it is
// cached.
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

// slim copies a tar archive of unpacked Debian packages, and makes root the owner of every file. It omits unusedFiles,
// and all documentation except copyright files. It then appends postInstallFiles, except for symlinks whose target is
// missing.
func (r *release) slim(to *tar.Writer, from *tar.Reader) error {
	has := map[string]bool{"": true}
	for {
		h, err := from.Next()
		if err == io.EOF {
			lacksTarget := func(e entry) bool { return !has[e.link] }
			return r.add(to, slices.DeleteFunc(slices.Clone(postInstallFiles), lacksTarget)...)
		} else if err != nil {
			return err
		}
		name := path.Clean(h.Name)
		file := path.Base(name)
		switch {
		case unusedFiles.MatchString(name):
		case strings.HasPrefix(name, "usr/share/doc/") && h.Typeflag == tar.TypeReg && file != "copyright":
		default:
			has["/"+name] = true
			h.Uid, h.Gid = 0, 0
			h.Uname, h.Gname = "", ""
			if err := to.WriteHeader(h); err != nil {
				return err
			}
			if _, err := io.Copy(to, from); err != nil {
				return err
			}
		}
	}
}
