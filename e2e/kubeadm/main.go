//go:build linux

// Command kubeadm builds a kubeadm cluster of two virtual machines, runs a command beside it, and removes it. The
// cluster has no network plugin, but its nodes have the images of dist/ and of an earlier release. It needs root.
//
//	make cluster-kubeadm                     runs this package's test as the command
//	make cluster-kubeadm PART=shell               runs a shell, with kubectl, helm and towtank
//
//	┌ a network namespace: 192.168.78.200 ─────────────────────────────────────────┐
//	│ etcd, API server, controllers, scheduler; the command; the outside host      │
//	└──────────────┬──────────────────────────────────────────┬────────────────────┘
//	┌ qemu: node1, 192.168.78.1 ──────────────┐  ┌ qemu: node2, 192.168.78.2 ──────┐
//	│ Debian 13, containerd, kubelet          │  │ Debian 13, containerd, kubelet  │
//	│ the control plane's taint and port 6443 │  │                                 │
//	└─────────────────────────────────────────┘  └─────────────────────────────────┘
//
// The guests are emulated, which is too slow for a control plane. So its programs run natively, with the arguments that
// kubeadm gives them. The Service "kubernetes" points to node1, which relays port 6443: Pods reach the API server on a
// node's host network, as in a usual cluster.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"

	"towtank/e2e/guest"
	"towtank/e2e/machine/space"
	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
	"towtank/lib/version"
)

// outsideIP is the address of the network namespace that connects the virtual machines and runs the control plane. It
// is also the nodes' default gateway.
const outsideIP = "192.168.78.200"

// podNetwork contains the Pod CIDRs of the nodes.
const podNetwork = "10.244.0.0/16"

// releaseVariable is the name of an environment variable that is set for the command which runs beside the cluster. Its
// value is the directory with the images and the chart of the earlier Towtank release (flag -release).
const releaseVariable = "TOWTANK_KUBEADM_RELEASE"

type cluster struct {
	source string // the checkout
	logs   string
	work   string // a temporary directory, removed at the end
	space  *space.Space
}

func main() {
	log.SetFlags(log.Ltime)
	source := flag.String("source", ".", "the `directory` of the checkout, in which make dist has run")
	release := flag.String("release", "", "the `commit` of the earlier release (the Makefile's RELEASED)")
	flag.Parse()
	err := run(*source, *release, flag.Args())
	cleanup.Run()
	if err != nil {
		log.Fatal(err)
	}
}

func run(source, release string, command []string) error {
	if err := checkMachine(command); err != nil {
		return err
	}
	c, err := newCluster(source)
	if err != nil {
		return err
	}
	releaseDir, err := c.buildRelease(release)
	if err != nil {
		return err
	}
	if err := c.start(releaseDir); err != nil {
		return fmt.Errorf("%w\nThe logs are in %s", err, c.logs)
	}
	archive := filepath.Join(c.source, "dist", "towtank_"+version.Release+"_linux_amd64.tar.gz")
	if err := guest.Run("tar", "-xf", archive, "-C", c.work, "towtank"); err != nil {
		return err
	}
	log.Printf("the cluster is up, in the network namespace %s; logs are in %s", c.space.Name, c.logs)
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig(), "PATH="+c.work+":"+os.Getenv("PATH"),
		releaseVariable+"="+releaseDir)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := c.space.Do(cmd.Start); err != nil {
		return err
	}
	return cmd.Wait()
}

// checkMachine checks the prerequisites, so that a run fails before minutes of building. It returns an error if no
// command was given, if the user is not root, or if a required program is missing. It also adds /usr/sbin and /sbin to
// PATH.
func checkMachine(command []string) error {
	if len(command) == 0 {
		return errors.New("give the command to run beside the cluster")
	}
	if os.Geteuid() != 0 {
		return errors.New("the cluster needs root, for a network namespace and the nodes' disks")
	}
	if err := os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin"); err != nil {
		return err
	}
	const needed = "kubeadm kubelet kubectl kube-proxy kube-apiserver kube-controller-manager kube-scheduler etcd " +
		"helm mmdebstrap mke2fs ip unshare"
	for name := range strings.FieldsSeq(needed) {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("%s is not in the PATH; docs/development/backends.md lists what the cluster needs", name)
		}
	}
	return nil
}

func newCluster(source string) (*cluster, error) {
	source, err := filepath.Abs(source)
	if err != nil {
		return nil, err
	}
	name := cleanup.Prefix(os.Getpid()) + "kubeadm"
	c := &cluster{source: source, logs: filepath.Join(source, "bin/kubeadm")}
	if err := os.MkdirAll(c.logs, 0o755); err != nil {
		return nil, err
	}
	if c.work, err = marker.MkdirTemp(name); err != nil {
		return nil, err
	}
	if _, err := cleanup.OnSignal(func() { _ = os.RemoveAll(c.work) }); err != nil {
		return nil, errors.Join(err, os.RemoveAll(c.work))
	}
	if c.space, err = space.New(name); err != nil {
		return nil, err
	}
	if _, err := cleanup.OnSignal(c.space.Close); err != nil {
		return nil, err
	}
	links := "link add bridge up type bridge\naddr add " + outsideIP + "/24 dev bridge\n"
	for _, n := range nodes {
		links += fmt.Sprintf("tuntap add %s mode tap\nlink set %[1]s master bridge up\n", n.name)
	}
	return c, c.space.Feed(links, "ip", "-batch", "-")
}

func (c *cluster) start(releaseDir string) error {
	linux, err := guest.NewDiskLinux(os.Stderr)
	if err != nil {
		return err
	}
	if err := c.writeDisks(linux, releaseDir); err != nil {
		return err
	}
	log.Print("starting the guests and the control plane")
	for _, n := range nodes {
		if err := c.boot(n, linux); err != nil {
			return err
		}
	}
	token, err := c.startControlPlane()
	if err != nil {
		return err
	}
	log.Print("joining the nodes")
	errs := make([]error, len(nodes))
	var joins sync.WaitGroup
	for i, n := range nodes {
		joins.Go(func() { errs[i] = c.join(n, token) })
	}
	joins.Wait()
	return errors.Join(errs...)
}

// startBackground starts the given command line in the cluster's network namespace. The command's output goes to the
// file NAME.log in the log directory, where NAME is the given name. The process is killed when the cluster is removed.
func (c *cluster) startBackground(name string, env []string, args ...string) error {
	out, err := os.Create(filepath.Join(c.logs, name+".log"))
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout = out
	cmd.Stderr = out
	// Linux divides CPU time between sessions, so on a busy machine each guest needs its own session.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	if err := c.space.Do(cmd.Start); err != nil {
		return err
	}
	_, err = cleanup.OnSignal(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return err
}

// retry calls the given function every second until it returns nil. If the timeout expires first, retry returns the
// function's last error.
func retry(timeout time.Duration, try func() error) error {
	var last error
	_ = wait.PollUntilContextTimeout(context.Background(), time.Second, timeout, true,
		func(context.Context) (bool, error) {
			last = try()
			return last == nil, nil
		})
	return last
}
