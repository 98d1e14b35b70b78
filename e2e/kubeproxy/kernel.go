package main

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/kubernetes/pkg/proxy"
	"k8s.io/kubernetes/pkg/proxy/util/nfacct"
	ipt "k8s.io/kubernetes/pkg/util/iptables"

	"towtank/datapath"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/packet"
)

// kernel gives kube-proxy's proxier access to a simulated node. It implements the proxier's interfaces for iptables,
// sysctls, conntrack and interface addresses. Each node has one kernel for each IP family.
type kernel struct {
	ipt.Interface // always nil, so calling a method that kernel does not implement panics

	process  *sim.Process
	v6       bool
	services *proxy.ServicePortMap // points to the proxier's own map
	reload   chan func()           // receives the reload callback that the proxier passes to Monitor
	// failures counts the iptables writes that have failed.
	failures int
	restored bool // iptables-restore has succeeded once
}

func (k *kernel) IsIPv6() bool { return k.v6 }

func (k *kernel) tool() string {
	if k.v6 {
		return "ip6tables"
	}
	return "iptables"
}

func (k *kernel) iptables(args ...string) (string, error) {
	command := k.tool()
	for _, a := range args {
		command += " " + strconv.Quote(a)
	}
	return k.process.Node.Netns().Exec(command)
}

// natJumpsToProxy reports whether the nat table jumps to kube-proxy's rules.
func (k *kernel) natJumpsToProxy() bool {
	rules, err := k.iptables("-t", "nat", "-S", "PREROUTING")
	return err == nil && strings.Contains(rules, "-j KUBE-SERVICES")
}

// filterJumpsToProxy reports whether the filter table jumps to kube-proxy's rules.
func (k *kernel) filterJumpsToProxy() bool {
	rules, err := k.iptables("-t", "filter", "-S", "FORWARD")
	return err == nil && strings.Contains(rules, "-j KUBE-SERVICES")
}

// write performs an iptables write by calling the given function, and counts failed writes. The simulator may inject a
// failure. The text describes the write in the event log.
//
// A write that the simulated Linux itself rejects normally fails the whole run. The exception is a rejection after a
// flush of the nat table has removed kube-proxy's rules, because real Linux rejects such a write too.
func (k *kernel) write(text string, do func() (string, error)) error {
	err := k.process.Write(effects.IPTables, text, func() error {
		_, err := do()
		// Tolerate a rejection after a flush of the nat table: real Linux rejects a partial sync then, too.
		if err != nil && (k.natJumpsToProxy() || !k.restored) {
			k.process.Fail(err)
		}
		return err
	})
	if err != nil {
		k.failures++
	}
	return err
}

// ensure creates an iptables chain or rule if it is missing, and reports whether it already existed. The arguments
// check and add are the iptables options that test for it and create it, such as -C and -A.
func (k *kernel) ensure(table ipt.Table, chain ipt.Chain, check, add string, args ...string) (bool, error) {
	run := func(op string) (string, error) {
		return k.iptables(append([]string{"-t", string(table), op, string(chain)}, args...)...)
	}
	if _, err := run(check); err == nil {
		return true, nil
	}
	return false, k.write(fmt.Sprint(table, " ", add, " ", chain, args), func() (string, error) { return run(add) })
}

func (k *kernel) EnsureChain(table ipt.Table, chain ipt.Chain) (bool, error) {
	return k.ensure(table, chain, "-S", "-N")
}

func (k *kernel) EnsureRule(at ipt.RulePosition, table ipt.Table, chain ipt.Chain, args ...string) (bool, error) {
	return k.ensure(table, chain, "-C", string(at), args...)
}

func (k *kernel) SaveInto(table ipt.Table, buffer *bytes.Buffer) error {
	all, err := k.process.Node.Netns().Exec(k.tool() + "-save")
	for section := range strings.SplitAfterSeq(all, "COMMIT\n") {
		if strings.HasPrefix(section, "*"+string(table)+"\n") {
			buffer.WriteString(section)
		}
	}
	return err
}

func (k *kernel) RestoreAll(data []byte, flush ipt.FlushFlag, _ ipt.RestoreCountersFlag) error {
	command := k.tool() + "-restore"
	if flush == ipt.NoFlushTables {
		command += " --noflush"
	}
	command += "\n" + sortRestoreInput(string(data), k.process.Options().Seed)
	err := k.write(command, func() (string, error) { return k.process.Node.Netns().Exec(command) })
	k.restored = k.restored || err == nil
	return err
}

// Monitor hands the proxier's reload callback to newProxier through a channel, and returns without polling. The proxier
// calls Monitor in a separate goroutine, and that goroutine must not touch the simulator. The method proxier.monitor
// does the polling instead.
func (k *kernel) Monitor(_ ipt.Chain, _ []ipt.Table, reload func(), _ time.Duration, _ <-chan struct{}) {
	k.reload <- reload
}

func (k *kernel) GetSysctl(path string) (int, error) {
	v, err := k.process.Node.Netns().Sysctl(strings.ReplaceAll(path, "/", "."))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(v)
}

func (k *kernel) SetSysctl(path string, v int) error {
	return k.process.Node.Netns().SetSysctl(strings.ReplaceAll(path, "/", "."), strconv.Itoa(v))
}

func (k *kernel) InterfaceAddrs() ([]net.Addr, error) {
	var out []net.Addr
	for _, l := range k.process.Node.Netns().Links() {
		for _, p := range l.Addresses() {
			out = append(out, &net.IPAddr{IP: p.Addr().AsSlice()})
		}
	}
	return out, nil
}

func (k *kernel) ListEntries(uint8) ([]*netlink.ConntrackFlow, error) {
	tuple := func(proto uint8, src, dst netip.AddrPort) netlink.IPTuple {
		return netlink.IPTuple{Protocol: proto, SrcIP: src.Addr().AsSlice(), SrcPort: src.Port(),
			DstIP: dst.Addr().AsSlice(), DstPort: dst.Port()}
	}
	var out []*netlink.ConntrackFlow
	for _, e := range k.process.Node.Netns().DumpConntrack() {
		if e.OrigSrc.Addr().Is6() == k.v6 {
			out = append(out, &netlink.ConntrackFlow{Forward: tuple(e.Proto, e.OrigSrc, e.OrigDst),
				Reverse: tuple(e.Proto, e.ReplySrc, e.ReplyDst)})
		}
	}
	return out, nil
}

// deleteFlows deletes the conntrack entries of this IP family that the given function accepts, and returns their
// number.
func (k *kernel) deleteFlows(matches func(*netlink.ConntrackFlow) bool) (int, error) {
	at := func(ip net.IP, port uint16) netip.AddrPort {
		a, _ := netip.AddrFromSlice(ip)
		return netip.AddrPortFrom(a, port)
	}
	flows, _ := k.ListEntries(0)
	var entries []datapath.ConntrackEntry
	for _, f := range flows {
		if t := f.Forward; matches(f) {
			entries = append(entries, datapath.ConntrackEntry{Proto: t.Protocol, OrigSrc: at(t.SrcIP, t.SrcPort),
				OrigDst: at(t.DstIP, t.DstPort)})
		}
	}
	if len(entries) == 0 {
		return 0, nil
	}
	count := 0
	err := k.process.Write(effects.Flush, fmt.Sprint(entries), func() error {
		count = k.process.Node.Netns().DeleteConntrack(entries)
		return nil
	})
	return count, err
}

func (k *kernel) DeleteEntries(_ uint8, flows []*netlink.ConntrackFlow) (int, error) {
	toDelete := map[string]bool{}
	for _, f := range flows {
		toDelete[fmt.Sprint(f.Forward)] = true
	}
	shared := sharedFrontends(*k.services)
	return k.deleteFlows(func(f *netlink.ConntrackFlow) bool {
		t := f.Forward
		return toDelete[fmt.Sprint(t)] || (t.Protocol == packet.ProtoUDP && shared[fmt.Sprint(t.DstIP, " ", t.DstPort)])
	})
}

// counters implements nfacct.Interface for a simulated node. It can only create counters. kube-proxy reads them only
// for metrics, and metrics are not simulated.
type counters struct {
	nfacct.Interface
	process *sim.Process
}

func (c counters) Ensure(name string) error {
	c.process.Node.Netns().AddCounter(name)
	return nil
}

// noHealthServer replaces the server for health check node ports, which would listen on the real host.
type noHealthServer struct{}

func (noHealthServer) SyncServices(map[types.NamespacedName]uint16) error { return nil }
func (noHealthServer) SyncEndpoints(map[types.NamespacedName]int) error   { return nil }
