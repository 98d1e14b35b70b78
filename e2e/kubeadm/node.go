//go:build linux

package main

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"towtank/e2e/guest"
)

type node struct {
	name   string
	ip     netip.Addr
	taints string // as a YAML list
}

const controlPlaneTaint = "{key: node-role.kubernetes.io/control-plane, effect: NoSchedule}"

var nodes = []node{
	{"node1", netip.MustParseAddr("192.168.78.1"), "[" + controlPlaneTaint + "]"},
	{"node2", netip.MustParseAddr("192.168.78.2"), "[]"},
}

// bootArgs are the guests' kernel arguments. They turn off hardening and checks that only slow down a test guest.
// Without address randomization, qemu can reuse its translation of a program across processes.
const bootArgs = "console=ttyS0 quiet mitigations=off nokaslr norandmaps cryptomgr.notests init_on_alloc=0 " +
	"tsc=reliable no_timer_check nowatchdog audit=0 apparmor=0 selinux=0 panic=-1 systemd.setenv=GOGC=400"

// boot starts the virtual machine of node n in the background. It uses Debian 13's qemu, because guests of qemu 7.2
// sometimes crash while they boot.
//
// The guest's clock is tied to its instruction count (2 ns per instruction), so it falls behind real time while the
// guest is busy. With a real-time clock, periodic work would take most of the emulated processor, and containerd's
// operations would time out.
func (c *cluster) boot(n node, linux guest.DiskLinux) error {
	qemu, err := guest.UnpackPackages("qemu", "qemu-system-x86", os.Stderr)
	if err != nil {
		return err
	}
	libraries := filepath.Join(qemu, "usr/lib/x86_64-linux-gnu")
	return c.startBackground(n.name, []string{"QEMU_MODULE_DIR=" + libraries + "/qemu"},
		libraries+"/ld-linux-x86-64.so.2", "--library-path", libraries, qemu+"/usr/bin/qemu-system-x86_64",
		"-L", qemu+"/usr/share/qemu", "-L", qemu+"/usr/share/seabios",
		"-accel", "tcg,tb-size=1024", "-icount", "shift=1", "-cpu", "qemu64,+rdrand", "-smp", "1", "-m", "3072",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio",
		"-drive", "format=raw,if=virtio,cache=unsafe,file="+c.disk(n),
		"-netdev", "tap,id=n,script=no,downscript=no,ifname="+n.name,
		"-device", fmt.Sprintf("virtio-net-pci,netdev=n,romfile=,mac=02:00:00:00:00:%02x", n.ip.As4()[3]),
		"-kernel", linux.Kernel, "-initrd", linux.Initrd,
		"-append", fmt.Sprintf("%s systemd.hostname=%s systemd.setenv=NODE_IP=%s systemd.setenv=OUTSIDE_IP=%s",
			bootArgs, n.name, n.ip, outsideIP))
}

const joinScript = `cat >/run/join.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken: {apiServerEndpoint: "$OUTSIDE_IP:6443", token: %s, unsafeSkipCAVerification: true}
nodeRegistration:
  criSocket: unix:///run/containerd/containerd.sock
  taints: %s
  kubeletExtraArgs: [{name: node-ip, value: $NODE_IP}, {name: housekeeping-interval, value: 50s}]
skipPhases: [preflight]
END
kubeadm join --config /run/join.yaml`

func (c *cluster) join(n node, token string) error {
	var shell net.Conn
	err := retry(5*time.Minute, func() error {
		return c.space.Do(func() (err error) {
			shell, err = n.dialShell()
			return err
		})
	})
	if err != nil {
		return fmt.Errorf("%s has not booted: %w", n.name, err)
	}
	_, err = n.runIn(shell, fmt.Sprintf(joinScript, token, n.taints))
	return err
}

// dialShell connects to the root shell that the node's systemd unit shell.socket serves on TCP port 2323. Only the
// cluster's network namespace and Pods can reach that port.
func (n node) dialShell() (net.Conn, error) {
	return net.DialTimeout("tcp", netip.AddrPortFrom(n.ip, 2323).String(), 10*time.Second)
}

// runIn runs script as root over a connection from dialShell, closes the connection, and returns the output. The first
// command that fails ends the script.
func (n node) runIn(shell net.Conn, script string) (string, error) {
	defer shell.Close()
	const succeeded = "the script has succeeded\n"
	_ = shell.SetDeadline(time.Now().Add(10 * time.Minute))
	if _, err := fmt.Fprintf(shell, "{\n%s\n} </dev/null; printf '%s'; exit\n", script, succeeded); err != nil {
		return "", err
	}
	all, err := io.ReadAll(shell)
	out, ok := strings.CutSuffix(string(all), succeeded)
	if !ok {
		return out, fmt.Errorf("on %s, this script failed (connection error: %v):\n%s\n%s", n.name, err, script, out)
	}
	return out, nil
}
