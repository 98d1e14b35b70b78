//go:build linux

package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"towtank/e2e/guest"
)

// buildRelease builds Towtank's container images and Helm chart as of the given Git commit, and returns the directory
// that holds them. It uses the build tool (tools/dist) from that same commit. The result is cached.
func (c *cluster) buildRelease(commit string) (string, error) {
	id, err := c.space.Run("git", "-C", c.source, "rev-parse", "--verify", commit+"^{commit}")
	if err != nil {
		return "", fmt.Errorf("%w\nThis needs a clone with the history: git fetch --unshallow", err)
	}
	id = strings.TrimSpace(id)
	return guest.CachedDir("release", id, func(work, made string) error {
		log.Printf("building the release %s, once", commit)
		const script = `git -C "$1" archive "$2" | tar -x -C "$3"
			go run -C "$3/tools/dist" . -root "$3" -o "$4" -parts towtank,towtank-ovs,chart -platforms linux/amd64`
		return guest.Run("sh", "-ec", script, "release", c.source, id, work, made)
	})
}

// kubernetesVersion returns the version of kubeadm, such as v1.34.3.
func (c *cluster) kubernetesVersion() (string, error) {
	out, err := c.space.Run("kubeadm", "version", "-o", "short")
	return strings.TrimSpace(out), err
}

// writeSystemImages builds the pause, kube-proxy and CoreDNS container images, because the nodes have no access to a
// registry. It writes the images to the directory dir, tagged with the names that containerd and kubeadm expect. root
// is the directory with the nodes' root file system.
func (c *cluster) writeSystemImages(root, dir string) error {
	release, err := c.kubernetesVersion()
	if err != nil {
		return err
	}
	names, err := c.space.Run("sh", "-ec", `kubeadm config images list --kubernetes-version "$1"
		chroot "$2" containerd config default`, "names", release, root)
	if err != nil {
		return err
	}
	proxy, err := exec.LookPath("kube-proxy")
	if err != nil {
		return err
	}
	netfilter, err := guest.UnpackPackages("kube-proxy", "base-files,iptables,nftables,conntrack,netbase", os.Stderr)
	if err != nil {
		return err
	}
	layer := filepath.Join(c.work, "netfilter.tar")
	tools := filepath.Join(c.source, "bin/kubeadm-tools")
	if err := guest.Run("tar", "-cf", layer, "-C", netfilter, "--exclude=./var", "--exclude=./dev", "."); err != nil {
		return err
	}
	err = guest.Run("env", "CGO_ENABLED=0", "go", "build", "-C", filepath.Join(c.source, "e2e/cluster/kubernetes"),
		"-trimpath", "-ldflags=-s -w", "-o", tools+"/", "./coredns", "./image")
	if err != nil {
		return err
	}
	proxyFiles := []string{layer, "/usr/local/bin/kube-proxy=" + proxy}
	for name := range strings.FieldsSeq("iptables iptables-save iptables-restore") {
		for _, link := range []string{name, strings.Replace(name, "ip", "ip6", 1)} {
			proxyFiles = append(proxyFiles, "/usr/sbin/"+link+"=>xtables-nft-multi")
		}
	}
	for name, args := range map[string][]string{
		"pause":      {"-entrypoint", "/pause -P", "/pause=" + filepath.Join(root, "usr/bin/catatonit")},
		"coredns":    {"-entrypoint", "/coredns", "/coredns=" + filepath.Join(tools, "coredns")},
		"kube-proxy": proxyFiles,
	} {
		tags := regexp.MustCompile(`[\w./]+/`+name+`:[\w.]+`).FindAllString(names, -1)
		args = append([]string{"-o", filepath.Join(dir, name+".tar"), "-tags", strings.Join(tags, ",")}, args...)
		if err := guest.Run(filepath.Join(tools, "image"), args...); err != nil {
			return err
		}
	}
	return nil
}
