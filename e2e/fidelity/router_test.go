//go:build linux

package fidelity

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/e2e/machine/namespace"
	"towtank/sim/host"
	"towtank/sim/packet"
)

// The host tests compare two routers with the same links: modelRouter, in the simulator, and kernelRouter, in a network
// namespace. The test sends and receives frames at the far end of each link.
//
//	p1 ─── r1 ┐
//	p2 ─── r2 ├ router: routes, rules, iptables, ipsets
//	p3 ─── r3 ┘
//
// Both types have the same two methods. do runs a command, and returns an error if the router rejects it. send delivers
// a frame to the i-th link, and returns the frames that the router outputs in response.

// outputFrame is a frame that a router sent, and the index of the link that it used.
type outputFrame struct {
	link  int
	frame []byte
}

const routerLinks = 3

func linkName(i int) string { return fmt.Sprint("r", i+1) }

func routerMAC(i int) packet.MAC { return packet.MAC{2, 0, 0, 0, 1, byte(i + 1)} }

func peerMAC(i int) packet.MAC { return packet.MAC{2, 0, 0, 0, 2, byte(i + 1)} }

// modelRouter is the router of the simulator.
type modelRouter struct {
	n   *host.Netns
	out []outputFrame
	err error
}

func newModelRouter() *modelRouter {
	m := &modelRouter{}
	now := time.Now() // the clock is stopped, so nothing expires during a comparison
	m.n = host.New(host.Config{Name: "router", Now: func() time.Time { return now }})
	for i := range routerLinks {
		m.n.AddLink(linkName(i), routerMAC(i), 1500, func(p *packet.Packet) {
			b, err := packet.Marshal(p)
			m.err = errors.Join(m.err, err)
			m.out = append(m.out, outputFrame{i, b})
		})
	}
	return m
}

func (m *modelRouter) do(command string) error {
	_, err := m.n.Exec(command)
	return err
}

func (m *modelRouter) send(i int, frame []byte) []outputFrame {
	p, _, err := packet.Unmarshal(frame)
	m.out = nil
	m.err = err
	if err == nil {
		m.n.Receive(linkName(i), p)
	}
	return m.out
}

// kernelRouter is a real Linux router: a network namespace with a shell for commands. A second namespace holds the far
// ends of its links.
type kernelRouter struct {
	name    string
	shell   *exec.Cmd
	in      io.WriteCloser
	out     *bufio.Reader
	sockets [routerLinks]int
}

// newKernelRouter creates the namespaces and their links. The caller must call close to remove them.
func newKernelRouter(t *testing.T) *kernelRouter {
	t.Helper()
	k := &kernelRouter{name: fmt.Sprintf("ttf%d", os.Getpid())}
	for i := range k.sockets {
		k.sockets[i] = -1
	}
	if err := errors.Join(namespace.Add(k.name), namespace.Add(k.far())); err != nil {
		k.close()
		t.Fatal(err)
	}
	var setup []string
	for i := range routerLinks {
		setup = append(setup, fmt.Sprintf("ip -n %s link add %s address %s type veth peer name p%d netns %s address %s",
			k.name, linkName(i), routerMAC(i), i+1, k.far(), peerMAC(i)),
			fmt.Sprintf("ip netns exec %s ethtool -K %s tx off", k.name, linkName(i)))
	}
	// Turn off unsolicited packets, redirects, ICMP rate limits and TCP window checks.
	setup = append(setup,
		"ip netns exec "+k.far()+" sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1",
		"ip netns exec "+k.name+" sysctl -qw net.ipv6.conf.default.router_solicitations=0 "+
			"net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.default.send_redirects=0 "+
			"net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0 net.netfilter.nf_conntrack_tcp_be_liberal=1")
	for i := range routerLinks {
		setup = append(setup, fmt.Sprintf("ip -n %s link set p%d up arp off", k.far(), i+1),
			fmt.Sprintf("ip netns exec %s sysctl -qw net.ipv6.conf.%s.addr_gen_mode=1 "+
				"net.ipv4.neigh.%s.proxy_delay=0 net.ipv6.neigh.%s.proxy_delay=0",
				k.name, linkName(i), linkName(i), linkName(i)),
			fmt.Sprintf("ip -n %s link set %s up", k.name, linkName(i)))
	}
	setup = append(setup, "ip -n "+k.name+" link set lo up")
	for _, c := range setup {
		if out, err := exec.Command("sh", "-c", c).CombinedOutput(); err != nil {
			k.close()
			t.Fatalf("%s: %v: %s", c, err, out)
		}
	}
	if err := k.open(); err != nil {
		k.close()
		t.Fatal(err)
	}
	return k
}

// far returns the name of the namespace that holds the far ends of the links.
func (k *kernelRouter) far() string { return k.name + "p" }

// open starts the shell, and opens the sockets at the far ends.
func (k *kernelRouter) open() error {
	k.shell = exec.Command("ip", "netns", "exec", k.name, "sh")
	k.shell.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	var err error
	if k.in, err = k.shell.StdinPipe(); err != nil {
		return err
	}
	out, err := k.shell.StdoutPipe()
	if err != nil {
		return err
	}
	k.out = bufio.NewReader(out)
	if err := k.shell.Start(); err != nil {
		return err
	}
	runtime.LockOSThread()
	here, err := netns.Get()
	if err != nil {
		return err
	}
	defer here.Close()
	far, err := netns.GetFromName(k.far())
	if err != nil {
		return err
	}
	defer far.Close()
	if err := netns.Set(far); err != nil {
		return err
	}
	for i := range k.sockets {
		if k.sockets[i], err = packetSocket(fmt.Sprint("p", i+1)); err != nil {
			break
		}
	}
	if back := netns.Set(here); back != nil {
		return errors.Join(err, back) // the thread stays locked, and ends with its goroutine
	}
	runtime.UnlockOSThread()
	return err
}

// packetSocket opens a raw socket for all frames on link, in the network namespace of the current thread.
func packetSocket(link string) (int, error) {
	const all = unix.ETH_P_ALL<<8&0xff00 | unix.ETH_P_ALL>>8
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, all)
	if err != nil {
		return -1, fmt.Errorf("packet socket: %w", err)
	}
	ifr, err := unix.NewIfreq(link)
	if err == nil {
		err = unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, ifr)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: int(ifr.Uint32())})
	}
	if err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("packet socket on %s: %w", link, err)
	}
	return fd, nil
}

func (k *kernelRouter) close() {
	for _, fd := range k.sockets {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
	if k.in != nil {
		k.in.Close()
		_ = k.shell.Wait() // the shell ends with its input
	}
	for _, n := range []string{k.name, k.far()} {
		_ = namespace.Delete(n)
	}
}

func (k *kernelRouter) do(command string) error {
	const end = "=====END"
	line, rest, restore := strings.Cut(command, "\n")
	if restore {
		line += " <<'" + end + "X'\n" + rest + "\n" + end + "X\n"
	} else {
		line += " </dev/null"
	}
	if _, err := fmt.Fprintf(k.in, "{ %s\n} 2>&1; s=$?; echo; echo \"%s $s\"\n", line, end); err != nil {
		return err
	}
	var output []string
	for {
		l, err := k.out.ReadString('\n')
		if err != nil {
			return err
		}
		if status, ok := strings.CutPrefix(strings.TrimSpace(l), end+" "); ok {
			if status != "0" {
				return fmt.Errorf("status %s: %s", status, strings.Join(output, " "))
			}
			return nil
		}
		output = append(output, strings.TrimSpace(l))
	}
}

// quietPeriod is how long send waits after the last frame before it treats the output as complete. The kernel forwards
// during the write, so the wait only allows for kernel timers and a busy machine.
const quietPeriod = 4 * time.Millisecond

func (k *kernelRouter) send(i int, frame []byte) (out []outputFrame) {
	if _, err := unix.Write(k.sockets[i], frame); err != nil {
		return []outputFrame{{i, []byte(err.Error())}}
	}
	for last := time.Now(); time.Since(last) < quietPeriod; {
		got := false
		for l, fd := range k.sockets {
			for {
				var b [2048]byte
				n, from, err := unix.Recvfrom(fd, b[:], 0)
				if err != nil {
					break
				}
				if a, ok := from.(*unix.SockaddrLinklayer); ok && a.Pkttype == unix.PACKET_OUTGOING {
					continue // our own
				}
				got = true
				out = append(out, outputFrame{l, bytes.Clone(b[:n])})
			}
		}
		if got {
			last = time.Now()
		} else {
			time.Sleep(200 * time.Microsecond)
		}
	}
	return out
}
