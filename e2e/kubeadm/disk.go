//go:build linux

package main

import (
	"embed"
	"errors"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"towtank/e2e/guest"
)

// nodeFiles holds the systemd units and configuration files that are copied into each node's file system.
//
//go:embed node
var nodeFiles embed.FS

const nodePackages = "systemd,systemd-sysv,containerd,crun,iptables,nftables,ipset,iproute2,conntrack,kmod,procps," +
	"catatonit"

// prepareScript runs on the host, in a chroot of the nodes' file system. It imports the container images, and enables
// the node's services. The import takes seconds on the host, but would take minutes in a virtual machine. The
// configuration of containerd stays as Debian ships it.
const prepareScript = `mount -t proc proc /proc
echo 'version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri"]' >/images/config
containerd --config /images/config --log-level error &
for image in /images/*.tar; do ctr --connect-timeout 1m -n k8s.io images import "$image"; done
kill $!
wait
rm -r /images /run/containerd /etc/hostname

# An emulated processor starts a container several times faster with crun.
ln -s /usr/bin/crun /usr/local/bin/runc
mkdir -p /etc/kubernetes/manifests
: >/etc/machine-id
systemctl enable address.service kubelet.service shell.socket apiserver.socket
systemctl mask modprobe@.service getty.target timers.target systemd-logind.service ldconfig.service
`

// writeDisks builds a disk image for each node, with Debian, kubeadm, kubelet and all container images. releaseDir
// holds the container images of an earlier Towtank release, which are installed beside the current ones. Only Debian's
// files are cached between runs.
func (c *cluster) writeDisks(linux guest.DiskLinux, releaseDir string) error {
	debian, err := guest.CachedDir("node", guest.DiskSuite+nodePackages, func(_, made string) error {
		log.Print("installing Debian for the nodes, once")
		// mmdebstrap mounts parts of the host into the new root. In separate namespaces, those mounts disappear even if
		// it is killed.
		return guest.Run("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "mmdebstrap",
			"--quiet", "--variant=apt", "--architectures=amd64", "--include="+nodePackages, guest.DiskSuite, made)
	})
	if err != nil {
		return err
	}
	log.Print("writing the nodes' disks")
	root := filepath.Join(c.work, "root")
	images := filepath.Join(root, "images")
	if err := guest.Run("cp", "-a", debian, root); err != nil {
		return err
	}
	files, err := fs.Sub(nodeFiles, "node")
	if err := errors.Join(err, os.CopyFS(root, files), os.Mkdir(images, 0o755)); err != nil {
		return err
	}
	if err := c.writeSystemImages(root, images); err != nil {
		return err
	}
	copies := map[string]string{linux.Modules: filepath.Join(root, "usr/lib")}
	for _, name := range []string{"kubeadm", "kubelet"} {
		path, err := exec.LookPath(name)
		if err != nil {
			return err
		}
		copies[path] = filepath.Join(root, "usr/bin")
	}
	for _, dir := range []string{filepath.Join(c.source, "dist"), releaseDir} {
		found, _ := filepath.Glob(filepath.Join(dir, "*.oci.tar"))
		if len(found) != 2 {
			return errors.New(dir + " does not have the two images of make dist")
		}
		for _, image := range found {
			copies[image] = images
		}
	}
	for from, to := range copies {
		if err := guest.Run("cp", "-rH", from, to); err != nil {
			return err
		}
	}
	isolated := strings.Fields("unshare --mount --pid --fork --kill-child chroot")
	if _, err := c.space.Run(append(isolated, root, "sh", "-ec", prepareScript)...); err != nil {
		return err
	}
	const complete = "lazy_itable_init=0,lazy_journal_init=0" // or the guest would spend its time initializing ext4
	if err := guest.Run("mke2fs", "-q", "-t", "ext4", "-E", complete, "-d", root, c.disk(nodes[0]), "8G"); err != nil {
		return err
	}
	return errors.Join(guest.Run("cp", "--sparse=always", c.disk(nodes[0]), c.disk(nodes[1])), os.RemoveAll(root))
}

func (c *cluster) disk(n node) string { return filepath.Join(c.work, n.name+".img") }
