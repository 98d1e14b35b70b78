//go:build linux && towtank_real

package deploy_test

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"
)

// A netns is a network namespace, named by the ID of the process that keeps it alive.
type netns string

// start starts the command. The returned function sends it a signal and waits for it, as the end of the test does.
func start(t *testing.T, cmd *exec.Cmd, cloneFlags uintptr) (stop func(syscall.Signal)) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Cloneflags: cloneFlags}
	cmd.Stderr = t.Output()
	NewWithT(t).Expect(cmd.Start()).To(Succeed())
	stop = func(signal syscall.Signal) {
		_ = cmd.Process.Signal(signal) // it may have ended
		_ = cmd.Wait()
	}
	t.Cleanup(func() { stop(syscall.SIGKILL) })
	return stop
}

func newNetns(t *testing.T) netns {
	keeper := exec.Command("sleep", "infinity")
	start(t, keeper, syscall.CLONE_NEWNET)
	return netns(strconv.Itoa(keeper.Process.Pid))
}

func (n netns) shell(script string) *exec.Cmd {
	return exec.Command("nsenter", "--net", "--target", string(n), "bash", "-ec", script)
}

func (n netns) run(script string) (string, error) {
	out, err := n.shell(script).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return string(out), nil
}

// A node on a veth keeps TCP through its default routes, whichever container of the Pod is killed.
//
//	node: br-towtank ── eth0 ═══ router, with the server on other subnets
func TestOVSScriptBridgesTheUplink(t *testing.T) {
	if err := ovsAvailable(); err != nil {
		t.Skip(err) // TestOVSScript fails if skipping is not allowed
	}
	g := NewWithT(t)
	dir, err := os.MkdirTemp("", "ovs")
	g.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	t.Setenv("OVS_RUNDIR", dir)
	t.Setenv("OVS_DBDIR", dir)
	t.Setenv("OVS_DATAPATH", "netdev")
	t.Setenv("OVS_UPLINK", "eth0")
	node, router := newNetns(t), newNetns(t)
	g.Expect(router.run(`ip link add eth0 up type veth peer name eth0 netns ` + string(node) + `
		ip link set lo up
		for a in 192.0.2.1/24 198.51.100.1 2001:db8::1/64 2001:db8:1::1; do ip address add $a dev eth0 nodad; done`)).
		Error().NotTo(HaveOccurred())
	g.Expect(node.run(`ip link set lo up; ip link set eth0 up
		ip address add 192.0.2.2/24 dev eth0; ip route add default via 192.0.2.1
		ip address add 2001:db8::2/64 dev eth0 nodad; ip route add default via 2001:db8::1
		ip address add 192.0.2.50/32 dev eth0`)).Error().NotTo(HaveOccurred())
	container := func(n netns, command string) func(syscall.Signal) {
		return start(t, n.shell("exec "+command), syscall.CLONE_NEWPID)
	}
	// Any TCP server would do.
	g.Expect(router.run(`ovsdb-tool create $OVS_DBDIR/server.db`)).Error().NotTo(HaveOccurred())
	container(router, `ovsdb-server $OVS_DBDIR/server.db --remote=ptcp:80:[::]`)
	connectsThrough := func(link string) {
		t.Helper()
		script := `for server in 198.51.100.1 2001:db8:1::1; do
				ip route get $server | grep -q "dev ` + link + ` "
				timeout 2 bash -c ": </dev/tcp/$server/80"
			done
			ip -o address | awk '/ (192.0.2.2|2001:db8::2)\// { print $2 }'`
		g.Eventually(node.run, "1m", "200ms").WithArguments(script).Should(Equal(link + "\n" + link + "\n"))
	}
	const configuration = "ip -o address show dev eth0 scope global | sort; ip route; ip -6 route show dev eth0"
	connectsThrough("eth0")
	before, err := node.run(configuration)
	g.Expect(err).NotTo(HaveOccurred())

	container(node, "./towtank-ovs db")
	stopSwitch := container(node, "./towtank-ovs switch")
	stopUplink := container(node, "./towtank-uplink")
	connectsThrough("br-towtank")
	g.Expect(node.run("ip address show dev br-towtank")).NotTo(ContainSubstring("192.0.2.50"), "an Egress IP")

	stopSwitch(syscall.SIGKILL)
	connectsThrough("eth0")
	stopSwitch = container(node, "./towtank-ovs switch")
	connectsThrough("br-towtank")

	// If both are killed, either one reconnects the node.
	stopUplink(syscall.SIGKILL)
	stopSwitch(syscall.SIGKILL)
	stopSwitch = container(node, "./towtank-ovs switch")
	connectsThrough("br-towtank")
	stopSwitch(syscall.SIGKILL)
	stopUplink = container(node, "./towtank-uplink")
	connectsThrough("eth0")

	stopSwitch = container(node, "./towtank-ovs switch")
	connectsThrough("br-towtank")
	stopUplink(syscall.SIGTERM)
	stopSwitch(syscall.SIGTERM)
	connectsThrough("eth0")
	g.Expect(node.run(configuration)).To(Equal(before))

	container(node, "env -u OVS_UPLINK ./towtank-ovs switch")
	g.Eventually(node.run, "1m", "200ms").WithArguments("ovs-vsctl list-br").Should(Equal("br-int\n"))
	g.Expect(node.run("OVS_UPLINK=eth7 ./towtank-ovs switch")).Error().
		To(MatchError(ContainSubstring("no Ethernet interface eth7")))
}
