//go:build linux

package linux

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/datapath/kubeproxy"
)

func TestListenersOn(t *testing.T) {
	g := NewWithT(t)
	row := func(local, state, inode string) string {
		return "0: " + local + " 00000000:0000 " + state + " 00000000:00000000 00:00000000 00000000 0 0 " + inode + " 1\n"
	}
	table := "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n" +
		row("0100007F:2809", "0A", "11") +
		row("00002809:0016", "0A", "12") +
		row("00000000000000000000000000000000:2810", "0A", "13") +
		row("0100007F:2809", "01", "14")
	path := filepath.Join(t.TempDir(), "tcp")
	g.Expect(os.WriteFile(path, []byte(table), 0o600)).To(Succeed())
	g.Expect(listenersOn(path, kubeproxy.MetricsPort, kubeproxy.HealthPort)).To(Equal([]string{"11", "13"}))
}

func TestIsOwnSocket(t *testing.T) {
	g := NewWithT(t)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	g.Expect(err).NotTo(HaveOccurred())
	var stat unix.Stat_t
	g.Expect(unix.Fstat(fd, &stat)).To(Succeed())
	inode := fmt.Sprint(stat.Ino)
	g.Expect(isOwnSocket(inode)).To(BeTrue())
	g.Expect(unix.Close(fd)).To(Succeed())
	g.Expect(isOwnSocket(inode)).To(BeFalse())
}

func TestJumpToKubeProxyBesideANativeRule(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil || iptablesIsLegacy() {
		t.Skip("needs nft and iptables-nft")
	}
	runtime.LockOSThread() // The thread ends with the test, and so does its network namespace.
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skip(err)
	}
	g := NewWithT(t)
	g.Expect(runCommand(`
		iptables -t nat -N KUBE-SERVICES
		iptables -t nat -N ADMIN
		iptables -t nat -A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
		iptables -t nat -A PREROUTING -j ADMIN
		iptables -t nat -A OUTPUT -j KUBE-SERVICES
		nft add rule ip nat PREROUTING tcp dport '{8,9}' dnat to 192.0.2.1
		ipset create KUBE-CLUSTER-IP hash:ip,port
		ipset create ADMIN hash:ip
	`, "sh", "-e")).Error().NotTo(HaveOccurred())
	found, err := findKubeProxy()
	g.Expect(err).NotTo(HaveOccurred())
	for _, step := range append(found.Disable, found.Delete...) {
		g.Expect(runCommand(step.Input, step.Command[0], step.Command[1:]...)).Error().NotTo(HaveOccurred())
	}
	g.Expect(runCommand("", "nft", "list", "table", "ip", "nat")).To(And(
		Not(ContainSubstring("jump KUBE-SERVICES")), ContainSubstring("jump ADMIN"), ContainSubstring("192.0.2.1")))
	g.Expect(runCommand("", "ipset", "list", "-n")).To(Equal("ADMIN\n"))
	g.Expect(findKubeProxy()).To(HaveField("Parts", BeEmpty()))
}
