package guest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/space"
	"towtank/lib/cleanup"
)

// System selects a guest's versions of Linux and Open vSwitch.
type System struct{ Linux, OpenVSwitch string }

// Default has the versions of Linux and Open vSwitch that Debian 12 ships.
var Default = System{Linux: "6.1", OpenVSwitch: "3.1"}

// packageSet names Debian packages that provide some of a guest's files. The packages are extracted but not installed,
// so root is not needed.
type packageSet struct {
	suite, packages string
	// keep and drop are regular expressions for the file paths to include or exclude. Fewer files are better, because
	// each boot copies all of them into the guest's memory.
	keep, drop string
}

// kernelsByVersion has the kernel package and its modules for each supported Linux version.
var kernelsByVersion = map[string]packageSet{
	"5.10": {suite: "bullseye", packages: "linux-image-amd64", keep: kernelModules},
	"6.1":  {suite: "bookworm", packages: "linux-image-amd64", keep: kernelModules},
	"6.12": {suite: "bookworm", packages: "linux-image-6.12-amd64", keep: kernelModules},
}

// rootsByOVSVersion has the root file system's packages for each supported Open vSwitch version. Debian 13 (trixie) is
// also the base image of deploy/Dockerfile.
var rootsByOVSVersion = map[string]packageSet{
	"3.1": {suite: "bookworm", packages: rootPackages, drop: unusedFiles},
	"3.5": {suite: "trixie", packages: rootPackages, drop: unusedFiles},
}

const (
	kernelModules = `/kernel/(arch/x86/crypto|lib|crypto|net/(802|8021q|bridge|core|ipv[46]|llc|netfilter|nsh|` +
		`openvswitch|psample|sched|sctp|xfrm)|` +
		`drivers/(virtio|char/virtio_console|net/(dummy|geneve|ifb|macvlan|tun|veth|vxlan|wireguard)))[/.]`
	rootPackages = "base-files,bash,dash,coreutils,diffutils,findutils,grep,sed,mawk," +
		"util-linux,mount,kmod,procps,netbase," +
		"openvswitch-switch,iproute2,iptables,ipset,nftables,conntrack,ethtool,containernetworking-plugins"
	unusedFiles = `python|perl|/gconv/|/systemd/|^/usr/share/(doc|man|locale|info|zoneinfo)/|^/var/|` +
		`^/usr/lib/cni/(dhcp|dummy|firewall|ipvlan|sbr|tap|vrf)`
)

// alternatives lists symlinks to create in a guest's /usr/sbin, each as a name and a target. Installing the Debian
// packages would create such links, but the packages are only extracted.
var alternatives = [][2]string{
	{"awk", "/usr/bin/mawk"}, {"ovs-vswitchd", "/usr/lib/openvswitch-switch/ovs-vswitchd"},
	{"iptables", nft}, {"iptables-save", nft}, {"iptables-restore", nft},
	{"ip6tables", nft}, {"ip6tables-save", nft}, {"ip6tables-restore", nft},
}

const nft = "/usr/sbin/xtables-nft-multi"

// LinuxVersions returns the supported Linux versions of guests.
func LinuxVersions() []string { return slices.Sorted(maps.Keys(kernelsByVersion)) }

// OpenVSwitchVersions returns the supported Open vSwitch versions of guests.
func OpenVSwitchVersions() []string { return slices.Sorted(maps.Keys(rootsByOVSVersion)) }

// Check returns an error if either version is not supported. The error names the command-line flag.
func (s System) Check() error {
	if _, ok := kernelsByVersion[s.Linux]; !ok {
		return fmt.Errorf("--linux: found %q, allowed: %s", s.Linux, strings.Join(LinuxVersions(), ", "))
	}
	if _, ok := rootsByOVSVersion[s.OpenVSwitch]; !ok {
		allowed := strings.Join(OpenVSwitchVersions(), ", ")
		return fmt.Errorf("--openvswitch: found %q, allowed: %s", s.OpenVSwitch, allowed)
	}
	return nil
}

// The file names in a packageSet's cache directory.
const (
	archiveFile = "files.cpio"
	kernelFile  = "kernel"
)

// cacheDir returns the directory in which the files of guests are cached.
func cacheDir() (string, error) {
	dir := os.Getenv("TOWTANK_CACHE")
	if dir == "" && os.Geteuid() == 0 {
		dir = "/var/cache/towtank"
	} else if dir == "" {
		userCache, err := os.UserCacheDir()
		if err != nil {
			return "", fmt.Errorf("%w: set TOWTANK_CACHE", err)
		}
		dir = filepath.Join(userCache, "towtank")
	}
	return filepath.Join(dir, "kernel"), nil
}

// packFunc is a function that fills the cache directory destDir from the Debian packages p. The extracted files of
// these packages are in unpackedDir.
type packFunc func(p packageSet, unpackedDir, destDir string) error

// cached returns the cache directory that is built from the Debian packages p. On a cache miss, it downloads and
// extracts the packages with mmdebstrap. It then calls the function pack to fill the directory from the extracted
// files.
func (p packageSet) cached(name string, log io.Writer, pack packFunc) (string, error) {
	return CachedDir(name, fmt.Sprint(p, alternatives), func(work, dest string) error {
		for _, tool := range [][2]string{{"mmdebstrap", "mmdebstrap"}, {"depmod", "kmod"}, {"xz", "xz-utils"}} {
			if _, err := findProgram(tool[0], tool[1]); err != nil {
				return err
			}
		}
		fmt.Fprintf(log, "fetching %s from Debian %s into %s, once\n", name, p.suite, filepath.Dir(work))
		unpacked := filepath.Join(work, "root")
		err := Run("mmdebstrap", "--quiet", "--mode=chrootless", "--skip=check/chrootless", "--variant=extract",
			"--architectures=amd64", "--include="+p.packages, p.suite, unpacked)
		if err != nil {
			return err
		}
		return pack(p, unpacked, dest)
	})
}

// CachedDir returns the path of a directory in the cache, and creates the directory if necessary. The directory's name
// consists of the given name and a hash of the string recipe, which should describe the contents.
//
// To create the directory, CachedDir calls the function fill. That function must write the contents into destDir, and
// may use workDir for temporary files. CachedDir then renames destDir into place, so a cache directory is never
// incomplete.
func CachedDir(name, recipe string, fill func(workDir, destDir string) error) (string, error) {
	cache, err := cacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, fmt.Sprintf("%s-%.4x", name, sha256.Sum256([]byte(recipe))))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	work, remove, err := workDir(cache)
	if err != nil {
		return "", fmt.Errorf("the cache of guests (TOWTANK_CACHE): %w", err)
	}
	defer remove()
	dest := filepath.Join(work, "made")
	err = os.Mkdir(dest, 0o755)
	if err == nil {
		err = fill(work, dest)
	}
	if err != nil {
		return "", fmt.Errorf("fetching %s: %w", name, err)
	}
	// another process may have created dir first
	if err := os.Rename(dest, dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	return dir, nil
}

// workDir creates a temporary directory inside the given cache directory. The new directory is deleted when the caller
// calls the returned function, or when a signal terminates this process.
func workDir(cache string) (dir string, remove func(), err error) {
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", nil, err
	}
	if dir, err = os.MkdirTemp(cache, "unfinished-"); err != nil {
		return "", nil, err
	}
	forget, err := cleanup.OnSignal(func() { os.RemoveAll(dir) })
	if err != nil {
		return "", nil, errors.Join(err, os.Remove(dir))
	}
	return dir, func() { os.RemoveAll(dir); forget() }, os.Chmod(dir, 0o755) // apt downloads as a different user
}

// Run runs a program and waits for it to exit. If the program fails, the error includes the end of its output. If a
// signal terminates this process, the program's whole process group is killed.
func Run(name string, args ...string) error {
	path, err := findProgram(name, name)
	if err != nil {
		return err
	}
	c := exec.Command(path, args...)
	out := &space.Tail{}
	c.Stdout = out
	c.Stderr = out
	p, err := startProcess(c)
	if err != nil {
		return err
	}
	<-p.exited
	if p.err != nil {
		return fmt.Errorf("%s: %w: %s", name, p.err, strings.TrimSpace(out.String()))
	}
	return nil
}

// findProgram looks for name in PATH, /usr/sbin and /sbin. If it is missing, the error suggests debianPackage.
func findProgram(name, debianPackage string) (string, error) {
	for _, p := range []string{name, "/usr/sbin/" + name, "/sbin/" + name} {
		if path, err := exec.LookPath(p); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed (Debian: %s)", name, debianPackage)
}

// moduleDir is the directory of kernel modules in a guest. Extracted Debian 12 packages have no symlink from /lib to
// /usr/lib, so packRoot adds one for /lib/modules.
const moduleDir = "/usr/lib/modules"

// packRoot writes a guest VM's root file system as a cpio archive into the directory named by the parameter to. The
// archive has the files of the Debian packages p, except the files that match p.drop. The parameter unpacked is the
// directory into which these packages were extracted.
func packRoot(p packageSet, unpacked, to string) error {
	drop := regexp.MustCompile(p.drop)
	return writeArchive(to, func(a *archive) {
		a.addTree("/", unpacked, func(name string) bool { return !drop.MatchString(name) })
		for _, l := range alternatives {
			a.addSymlink("/usr/sbin/"+l[0], l[1])
		}
		if info, err := os.Lstat(filepath.Join(unpacked, "lib")); err == nil && info.IsDir() {
			a.addSymlink("/lib/modules", moduleDir)
		}
		a.addText("/etc/passwd", unix.S_IFREG|0o644, "root:x:0:0::/root:/bin/sh\n")
	})
}

// packLinux writes a guest VM's kernel, and a cpio archive of the modules that match p.keep, into the directory named
// by the parameter to. The parameter unpacked is the directory into which the Debian packages p were extracted. The
// kernel and the modules are decompressed, which is cheaper to do once on the host than in each guest.
func packLinux(p packageSet, unpacked, to string) error {
	kernels, _ := filepath.Glob(filepath.Join(unpacked, "boot", "vmlinuz-*"))
	if len(kernels) != 1 {
		return fmt.Errorf("%s has %d kernels, want one", p.packages, len(kernels))
	}
	version := strings.TrimPrefix(filepath.Base(kernels[0]), "vmlinuz-")
	dir := filepath.Join(unpacked, "lib", "modules", version)
	keep := regexp.MustCompile(p.keep)
	var kept, compressed []string
	err := filepath.WalkDir(filepath.Join(dir, "kernel"), func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || d.IsDir():
		case !keep.MatchString(strings.TrimPrefix(path, dir)):
			return os.Remove(path)
		case strings.HasSuffix(path, ".xz"):
			kept = append(kept, strings.TrimSuffix(path, ".xz"))
			compressed = append(compressed, path)
		default:
			kept = append(kept, path)
		}
		return err
	})
	if err == nil && len(compressed) > 0 {
		err = Run("xz", append([]string{"--decompress"}, compressed...)...)
	}
	for _, module := range kept {
		if err == nil {
			err = dropSignature(module)
		}
	}
	if err == nil {
		err = Run("depmod", "-b", unpacked, version)
	}
	if err != nil {
		return err
	}
	return errors.Join(unpackKernel(kernels[0], filepath.Join(to, kernelFile)), writeArchive(to, func(a *archive) {
		a.addTree(moduleDir+"/"+version, dir, func(string) bool { return true })
	}))
}

// writeArchive creates a cpio archive in the directory dir, under the fixed file name archiveFile. It calls the
// function fill to add the entries.
func writeArchive(dir string, fill func(*archive)) error {
	f, err := os.Create(filepath.Join(dir, archiveFile))
	if err != nil {
		return err
	}
	a := newArchive(f)
	fill(a)
	return errors.Join(a.close(), f.Sync(), f.Close())
}
