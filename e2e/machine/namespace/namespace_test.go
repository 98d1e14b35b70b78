//go:build linux

package namespace

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"github.com/vishvananda/netlink"

	"towtank/lib/cleanup/marker"
)

// newName returns the name for a namespace, which is deleted when the test ends. It skips the test if this process
// cannot create namespaces.
func newName(t *testing.T) string {
	t.Helper()
	name := fmt.Sprintf("towtank-test-%d-%s", os.Getpid(), t.Name())
	if err := Add(name); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip("needs root and iproute2:", err) // a developer's machine or a container; CI fails above
	}
	NewWithT(t).Expect(Delete(name)).To(Succeed())
	t.Cleanup(func() { NewWithT(t).Expect(Delete(name)).To(Succeed()) })
	return name
}

// enter moves the test's goroutine into a new namespace.
func enter(t *testing.T) {
	t.Helper()
	name := newName(t)
	runtime.LockOSThread() // never unlocked, so that the thread ends with the test
	if err := AddAndEnter(name); err != nil {
		t.Fatal(err)
	}
}

func readSysctl(g *WithT, name string) string {
	text, err := os.ReadFile(sysctlPath(name))
	g.Expect(err).NotTo(HaveOccurred())
	return strings.Join(strings.Fields(string(text)), " ")
}

// hostSettings are sysctls that systemd, container engines, Kubernetes or hardening guides change. %s is a device name.
var hostSettings = []struct{ name, onHost, want string }{
	{"net.ipv4.conf.%s.forwarding", "1", "0"},
	{"net.ipv4.conf.%s.rp_filter", "2", "0"},
	{"net.ipv4.conf.%s.promote_secondaries", "1", "0"},
	{"net.ipv4.conf.%s.accept_local", "1", "0"},
	{"net.ipv4.conf.%s.accept_redirects", "0", "1"},
	{"net.ipv4.conf.%s.send_redirects", "0", "1"},
	{"net.ipv4.conf.%s.arp_ignore", "1", "0"},
	{"net.ipv4.conf.%s.arp_announce", "2", "0"},
	{"net.ipv4.conf.%s.arp_filter", "1", "0"},
	{"net.ipv4.conf.%s.proxy_arp", "1", "0"},
	{"net.ipv4.conf.%s.route_localnet", "1", "0"},
	{"net.ipv4.conf.%s.src_valid_mark", "1", "0"},
	{"net.ipv6.conf.%s.forwarding", "1", "0"},
	{"net.ipv6.conf.%s.disable_ipv6", "1", "0"},
	{"net.ipv6.conf.%s.addr_gen_mode", "1", "0"},
	{"net.ipv6.conf.%s.keep_addr_on_down", "1", "0"},
}

// The test must not change the host's sysctls. It simulates inherited values by writing them inside a new namespace.
func TestInheritedSysctlsAreReset(t *testing.T) {
	g := NewWithT(t)
	enter(t)
	for _, s := range hostSettings {
		for _, device := range []string{"all", "default", "lo"} {
			g.Expect(os.WriteFile(sysctlPath(fmt.Sprintf(s.name, device)), []byte(s.onHost), 0)).To(Succeed())
		}
	}
	g.Expect(os.WriteFile(sysctlPath("net.ipv6.conf.default.use_tempaddr"), []byte("2"), 0)).To(Succeed())
	g.Expect(os.WriteFile(sysctlPath("net.ipv4.tcp_rmem"), []byte("4096 4096 4096"), 0)).To(Succeed())

	g.Expect(resetSysctls()).To(Succeed())

	g.Expect(netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "far"})).To(Succeed())
	for _, s := range hostSettings {
		for _, device := range []string{"all", "default", "lo", "eth0"} {
			name := fmt.Sprintf(s.name, device)
			g.Expect(readSysctl(g, name)).To(Equal(s.want), name)
		}
	}
	g.Expect(readSysctl(g, "net.ipv6.conf.eth0.use_tempaddr")).To(Equal("0"))
	g.Expect(readSysctl(g, "net.ipv4.tcp_rmem")).To(Equal("4096 131072 6291456"))
}

func TestNewNamespaceHasTheValuesOfTheFile(t *testing.T) {
	original := sysctlConf
	t.Cleanup(func() { sysctlConf = original })
	sysctlConf += "net.ipv4.conf.*.medium_id = 7\nnet.ipv4.conf.*.not_in_this_kernel = 1\n"
	enter(t)
	g := NewWithT(t)
	g.Expect(readSysctl(g, "net.ipv4.conf.lo.medium_id")).To(Equal("7"))
}

func TestForeignNamespaceGetsNoMarker(t *testing.T) {
	g := NewWithT(t)
	name := newName(t)
	g.Expect(exec.Command("ip", "netns", "add", name).Run()).To(Succeed())
	g.Expect(errors.Is(Add(name), fs.ErrExist)).To(BeTrue())
	g.Expect(marker.Namespaces()).NotTo(ContainElement(name))
	g.Expect(mountDir + "/" + name).To(BeAnExistingFile())
}
