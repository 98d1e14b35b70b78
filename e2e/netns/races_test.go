//go:build linux

package netns

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
)

// Open vSwitch forwards with cached flows, which reflect a learned flow only a moment later. The simulator has no such
// cache, so these tests need the real switch. They check which Pod replied, never when, and resend lost packets.

// waitTimeout bounds what the tests wait for. It is only reached if something is broken.
const waitTimeout = time.Minute

// namePort is where Pods answer each connection with their name, and each datagram with its data and their name.
const namePort = 9000

var balancers = []netip.Addr{netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::10")}

// raceNodes runs a scenario with the external host ext, routes the balancers by n1, and has Pods serve namePort.
func raceNodes(t *testing.T, p *programs, text string, pods ...string) *cluster {
	t.Helper()
	c := nodesWith(t, p, runner.Options{NoInvariants: true}, text)
	for _, to := range balancers {
		route := ipCommand(to, "route", "add", to.String(), "via", c.machine("n1").transport(to.Is6()).String())
		if _, err := c.external("ext").space.Run(route...); err != nil {
			t.Fatal(err)
		}
	}
	for _, pod := range pods {
		serveName(t, podOf(t, c, "default/"+pod).space, pod)
	}
	return c
}

// currentPrograms returns the executables built from the working tree.
func currentPrograms(t *testing.T) *programs {
	t.Helper()
	requireNodes(t)
	p, err := ourPrograms()
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func serveName(t *testing.T, s *space.Space, name string) {
	t.Helper()
	var udp net.PacketConn
	var tcp net.Listener
	err := s.Do(func() (err error) {
		if udp, err = net.ListenPacket("udp", fmt.Sprint("[::]:", namePort)); err != nil {
			return err
		}
		tcp, err = net.Listen("tcp", fmt.Sprint("[::]:", namePort))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = udp.Close()
		_ = tcp.Close()
	})
	go func() {
		b := make([]byte, 64)
		for n, from, err := udp.ReadFrom(b); err == nil; n, from, err = udp.ReadFrom(b) {
			_, _ = udp.WriteTo(append(b[:n], name...), from) // the client sends again
		}
	}()
	go func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			_, _ = c.Write([]byte(name)) // the client reports it
			_ = c.Close()
		}
	}()
}

// exchange is a UDP socket, and the Pods that have answered it.
type exchange struct {
	conn        net.Conn
	lastRequest byte // numbers the requests, so that a late answer does not count for a later one
	answered    map[string]bool
}

// openExchange returns a socket that stays open until the test ends, so that no later one has its port.
func openExchange(t *testing.T, from *space.Space, to netip.AddrPort) *exchange {
	t.Helper()
	x := &exchange{answered: map[string]bool{}}
	err := from.Do(func() (err error) {
		x.conn, err = net.Dial("udp", to.String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = x.conn.Close() })
	return x
}

// request sends the given number of datagrams at once, and records which Pods reply. It resends until it gets a reply.
func (x *exchange) request(datagrams int) error {
	const resendAfter = 200 * time.Millisecond
	x.lastRequest++
	b := make([]byte, 64)
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); {
		for range datagrams {
			if _, err := x.conn.Write([]byte{x.lastRequest}); err != nil {
				return err
			}
		}
		_ = x.conn.SetReadDeadline(time.Now().Add(resendAfter)) // it fails only if the socket is closed
		for n, err := x.conn.Read(b); err == nil; n, err = x.conn.Read(b) {
			x.answered[string(b[1:n])] = true
			if b[0] == x.lastRequest {
				return nil
			}
		}
	}
	return fmt.Errorf("no answer from %s to %s", x.conn.RemoteAddr(), x.conn.LocalAddr())
}

// requestAll sends a request on each exchange. It runs only 16 in parallel, so that no socket buffer overflows.
func requestAll(t *testing.T, list []*exchange, datagrams int) {
	t.Helper()
	for some := range slices.Chunk(list, 16) {
		var all sync.WaitGroup
		for _, x := range some {
			all.Go(func() {
				if err := x.request(datagrams); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if t.Failed() {
			t.FailNow()
		}
	}
}

// countMoved returns how many exchanges were answered by several Pods.
func countMoved(list []*exchange) (n int) {
	for _, x := range list {
		if len(x.answered) > 1 {
			n++
		}
	}
	return n
}

func setReady(t *testing.T, c *cluster, pod string, ready bool) {
	t.Helper()
	if err := c.do(func(k *kube.Cluster) error { return k.SetPodReady("default", pod, ready) }); err != nil {
		t.Fatal(err)
	}
}

func mustSettle(t *testing.T, c *cluster) {
	t.Helper()
	if err := c.settle(lang.DefaultSettle); err != nil {
		t.Fatal(err)
	}
}

// balancedService has port 80 of TCP and UDP on the balancers.
func balancedService(affinity string) string {
	return `-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  sessionAffinity: ` + affinity + `
  selector: {app: web}
  ports: [{name: t, port: 80, targetPort: 9000}, {name: u, protocol: UDP, port: 80, targetPort: 9000}]
status: {loadBalancer: {ingress: [{ip: 192.0.2.10}, {ip: "2001:db8::10"}]}}
`
}

// TestExchangesKeepTheirEndpoint opens UDP exchanges by direct server return without a pause, while a second endpoint
// becomes ready. Those that reached the first endpoint must stay with it, also when the second one leaves again.
//
//	ext ══▶ n1 ─┬─▶ n2: a   always ready
//	            └─▶ n3: b   comes and goes
func TestExchangesKeepTheirEndpoint(t *testing.T) {
	const rounds, before, atOnce = 5, 208, 16 // exchanges in each round before the change, and in parallel
	c := raceNodes(t, currentPrograms(t), `option loadBalancerMode=dsr ip=dual
nodes n1 n2 n3
external ext
pod default/a node=n2 app=web
pod default/b node=n3 app=web
apply web.yaml
settle
`+balancedService("None"), "a", "b")
	var stay []*exchange
	for range rounds {
		setReady(t, c, "b", false)
		mustSettle(t, c)
		// Sleep until the agent's rate limit lets the next change pass at once. Otherwise the test is only longer.
		time.Sleep(time.Second)
		var opened []*exchange
		deadline := time.Now().Add(waitTimeout)
		for reachedB := false; !reachedB; {
			if time.Now().After(deadline) {
				t.Fatalf("none of %d exchanges reached the second endpoint", len(opened))
			}
			if len(opened) == before {
				setReady(t, c, "b", true)
			}
			batch := make([]*exchange, atOnce)
			for i := range batch {
				batch[i] = openExchange(t, c.external("ext").space, netip.AddrPortFrom(balancers[i%2], 80))
			}
			requestAll(t, batch, 3)
			opened = append(opened, batch...)
			reachedB = slices.ContainsFunc(batch, func(x *exchange) bool { return x.answered["b"] })
		}
		mustSettle(t, c)
		requestAll(t, opened, 1)
		for _, x := range opened {
			if x.answered["a"] {
				stay = append(stay, x)
			}
		}
	}
	setReady(t, c, "b", false)
	mustSettle(t, c)
	requestAll(t, stay, 1)
	if len(stay) < 1000 {
		t.Errorf("only %d exchanges reached the first endpoint", len(stay))
	}
	if n := countMoved(stay); n > 0 {
		t.Errorf("%d of %d exchanges changed their endpoint", n, len(stay))
	}
}

// TestBurstsKeepTheirEndpoint opens six connections at once, as a browser does, from each of 100 new clients to a
// Service with session affinity. Each client must reach one endpoint, and all clients together must reach every
// endpoint.
func TestBurstsKeepTheirEndpoint(t *testing.T) {
	const clients = 100
	for _, mode := range []string{"nat", "dsr"} {
		t.Run(mode, func(t *testing.T) {
			c := raceNodes(t, currentPrograms(t), `option ip=dual loadBalancerMode=`+mode+`
nodes n1 n2
external ext
pod default/a node=n1 app=web
pod default/b node=n2 app=web
pod default/c node=n2 app=web
apply web.yaml
settle
`+balancedService("ClientIP"), "a", "b", "c")
			split := 0
			reached := map[string]bool{}
			for i := range clients {
				to := balancers[i%2]
				client := addClient(t, c.external("ext"), i, to.Is6())
				answered := burst(t, c.external("ext").space, client, netip.AddrPortFrom(to, 80))
				if len(answered) > 1 {
					split++
				}
				maps.Copy(reached, answered)
			}
			if split > 0 {
				t.Errorf("%d of %d bursts reached several endpoints", split, clients)
			}
			if len(reached) != 3 {
				t.Errorf("%d clients reached only %v", clients, reached)
			}
		})
	}
}

// addClient gives an external host its i-th further address in the nodes' subnet.
func addClient(t *testing.T, x *external, i int, v6 bool) netip.Addr {
	t.Helper()
	b := x.addr(v6).AsSlice()
	b[len(b)-1] = byte(120 + i)
	a, _ := netip.AddrFromSlice(b)
	add := ipCommand(a, "address", "add", a.String(), "dev", uplink)
	if v6 {
		add = append(add, "nodad")
	}
	if _, err := x.space.Run(add...); err != nil {
		t.Fatal(err)
	}
	return a
}

// burst opens six TCP connections at once, and returns the Pods that answered.
func burst(t *testing.T, from *space.Space, client netip.Addr, to netip.AddrPort) map[string]bool {
	t.Helper()
	var sockets []*os.File
	err := from.Do(func() error {
		for range 6 {
			s, err := beginConnect(client, to)
			if err != nil {
				return err
			}
			sockets = append(sockets, s)
		}
		return nil
	})
	answered := map[string]bool{}
	for _, s := range sockets {
		name := make([]byte, 1)
		if err == nil {
			err = s.SetReadDeadline(time.Now().Add(waitTimeout))
		}
		if err == nil {
			_, err = s.Read(name)
		}
		err = errors.Join(err, s.Close())
		answered[string(name)] = true
	}
	if err != nil {
		t.Fatalf("from %s to %s: %v", client, to, err)
	}
	return answered
}

// beginConnect sends a SYN and does not wait for the reply, which package net cannot do.
func beginConnect(client netip.Addr, to netip.AddrPort) (*os.File, error) {
	family := unix.AF_INET6
	var local, remote unix.Sockaddr = &unix.SockaddrInet6{Addr: client.As16()},
		&unix.SockaddrInet6{Addr: to.Addr().As16(), Port: int(to.Port())}
	if client.Is4() {
		family = unix.AF_INET
		local = &unix.SockaddrInet4{Addr: client.As4()}
		remote = &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err = unix.Bind(fd, local); err == nil {
		err = unix.Connect(fd, remote)
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), to.String()), nil
}
