//go:build linux

package linux_test

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/linux"
)

func TestForeignObjectsStay(t *testing.T) {
	n := start(t)
	n.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-m", "statistic", "--mode", "random", "--probability", "0.5",
		"-j", "RETURN")
	n.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-o", "eth0", "-j", "MASQUERADE")
	n.run("ip", "addr", "add", "172.18.0.50/32", "dev", "eth0")
	jump := []datapath.Object{
		parse(t, datapath.KindIPTables, "iptables -t nat -N TOWTANK-POSTROUTING"),
		parse(t, datapath.KindIPTables,
			"iptables -t nat -A POSTROUTING -m comment --comment towtank-0 -j TOWTANK-POSTROUTING"),
		parse(t, datapath.KindIPTables,
			"iptables -t nat -A TOWTANK-POSTROUTING -s 10.10.1.0/24 -m comment --comment towtank-10 -j ACCEPT"),
		parse(t, datapath.KindIPTables,
			"iptables -t nat -A TOWTANK-POSTROUTING -s 10.10.1.0/24 -m comment --comment towtank-5 -j RETURN"),
	}
	var ops []datapath.Op
	for _, o := range jump {
		ops = append(ops, put(o))
	}
	n.mustApply(ops...)
	rules := n.run("iptables", "-t", "nat", "-S", "POSTROUTING")
	lines := strings.Split(strings.TrimSpace(rules), "\n")
	if len(lines) != 4 || !strings.Contains(lines[1], "TOWTANK-POSTROUTING") ||
		!strings.Contains(lines[2], "statistic") {
		t.Errorf("the jump is not first, or foreign rules went:\n%s", rules)
	}
	if own := n.run("iptables", "-t", "nat", "-S", "TOWTANK-POSTROUTING"); strings.Index(own, "towtank-5") >
		strings.Index(own, "towtank-10") {
		t.Errorf("not sorted by priority:\n%s", own)
	}
	for text, kind := range map[string]datapath.Kind{
		"172.18.0.50/32 dev eth0 proto 116":              datapath.KindAddress,
		"dev eth0 type veth mtu 1500 up alias towtank:x": datapath.KindLink,
	} {
		o := parse(t, kind, text)
		if r := n.apply(put(o)); r[0].Outcome != datapath.Refused {
			t.Errorf("%s: want Refused, it is somebody else's; got %v", o, r[0].Outcome)
		}
		n.mustApply(del(o))
	}
	if s := n.run("ip", "addr", "show", "dev", "eth0"); !strings.Contains(s, "172.18.0.50/32") {
		t.Errorf("something foreign went:\n%s", s)
	}
}

// Foreign ipsets with a Towtank name do not make a dump fail. Each is reported once. It is left alone unless a set of
// that name is wanted, and then it is replaced if it is not in use.
func TestForeignSets(t *testing.T) {
	n := start(t)
	n.run("ipset", "create", "TOWTANK-IFACE", "hash:net,iface")
	n.run("ipset", "create", "TOWTANK-LIST", "list:set")
	n.run("ipset", "add", "TOWTANK-LIST", "TOWTANK-IFACE")
	n.run("ipset", "create", "TOWTANK-TIMEOUT", "hash:ip", "timeout", "100")
	n.run("ipset", "create", "TOWTANK-COUNTERS", "hash:ip", "counters")
	n.run("ipset", "create", "TOWTANK-NET", "hash:net")
	n.run("ipset", "add", "TOWTANK-NET", "10.1.0.0/16", "nomatch")
	n.run("ipset", "add", "TOWTANK-NET", "10.2.0.0/16")
	set := parse(t, datapath.KindIPSet, "create TOWTANK-NET hash:net family inet maxelem 65536")
	entry := parse(t, datapath.KindIPSetEntry, "add TOWTANK-NET 10.2.0.0/16")
	mine := []string{string(set.Kind()) + " " + set.String(), string(entry.Kind()) + " " + entry.String()}
	for range 2 {
		compare(t, "among foreign sets", mine, n.dump())
	}
	reported := n.reportedForeign()
	for _, s := range []string{"TOWTANK-IFACE", "TOWTANK-LIST", "TOWTANK-TIMEOUT", "TOWTANK-COUNTERS",
		"10.1.0.0/16 nomatch"} {
		if c := strings.Count(strings.Join(reported, "\n"), s); c != 1 {
			t.Errorf("%s was told %d times: %q", s, c, reported)
		}
	}
	// Nothing refers to TOWTANK-TIMEOUT; TOWTANK-IFACE is in a list.
	free := parse(t, datapath.KindIPSet, "create TOWTANK-TIMEOUT hash:ip family inet maxelem 65536")
	used := parse(t, datapath.KindIPSet, "create TOWTANK-IFACE hash:ip family inet maxelem 65536")
	res := n.apply(put(free), put(parse(t, datapath.KindIPSetEntry, "add TOWTANK-TIMEOUT 10.0.0.1")), put(used),
		put(parse(t, datapath.KindIPSetEntry, "add TOWTANK-IFACE 10.0.0.1")))
	for i, want := range []datapath.Outcome{datapath.Done, datapath.Done, datapath.Refused, datapath.Refused} {
		if res[i].Outcome != want {
			t.Errorf("op %d: %v %v, want %v", i, res[i].Outcome, res[i].Err, want)
		}
	}
	// When one of our sets is replaced, it keeps its members.
	larger := parse(t, datapath.KindIPSet, "create TOWTANK-NET hash:net family inet maxelem 131072")
	n.mustApply(datapath.Op{Old: set, New: larger})
	n.mustApply(del(parse(t, datapath.KindIPSet, "create TOWTANK-COUNTERS hash:ip family inet maxelem 65536")))
	if text := n.run("ipset", "save"); !strings.Contains(text, "maxelem 131072") ||
		!strings.Contains(text, "add TOWTANK-NET 10.2.0.0/16") ||
		!strings.Contains(text, "create TOWTANK-COUNTERS") ||
		!strings.Contains(text, "add TOWTANK-TIMEOUT 10.0.0.1\n") ||
		!strings.Contains(text, "TOWTANK-IFACE hash:net,iface") {
		t.Errorf("sets are now\n%s", text)
	}
}

// Another program inserts a rule between our reading of a chain and our writing to it.
func TestRuleInsertedMeanwhileStays(t *testing.T) {
	n := start(t)
	var ops, dels []datapath.Op
	for _, s := range []string{
		"iptables -t nat -N TOWTANK-POSTROUTING",
		"iptables -t nat -A POSTROUTING -m comment --comment towtank-0 -j TOWTANK-POSTROUTING",
	} {
		o := parse(t, datapath.KindIPTables, s)
		ops, dels = append(ops, put(o)), append([]datapath.Op{del(o)}, dels...)
	}
	n.mustApply(ops...)
	real, err := exec.LookPath("iptables-restore")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	script := "#!/bin/sh\niptables -t nat -I POSTROUTING 1 -s 10.9.9.9 -j RETURN\nexec " + real + ` "$@"` + "\n"
	if err := os.WriteFile(filepath.Join(dir, "iptables-restore"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	n.mustApply(dels...)
	if rules := n.run("iptables", "-t", "nat", "-S"); !strings.Contains(rules, "10.9.9.9") ||
		strings.Contains(rules, "TOWTANK") {
		t.Errorf("want somebody else's rule and none of ours:\n%s", rules)
	}
}

// Duplicated and moved rules of ours are put back in order, and foreign rules stay.
func TestMisorderedRulesAreRepaired(t *testing.T) {
	n := start(t)
	var ops []datapath.Op
	for _, s := range []string{
		"iptables -t nat -N TOWTANK-A", "iptables -t nat -N TOWTANK-B",
		"iptables -t nat -A POSTROUTING -m comment --comment towtank-0 -j TOWTANK-A",
		"iptables -t nat -A POSTROUTING -m comment --comment towtank-1 -j TOWTANK-B",
	} {
		ops = append(ops, put(parse(t, datapath.KindIPTables, s)))
	}
	n.mustApply(ops...)
	want := n.dump()
	for i, target := range []string{"TOWTANK-A", "TOWTANK-B", "TOWTANK-A"} {
		n.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-s", fmt.Sprintf("10.9.9.%d", i), "-j", "RETURN")
		n.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-m", "comment", "--comment", fmt.Sprintf("towtank-%d",
			i%2), "-j", target)
	}
	n.run("iptables", "-t", "nat", "-D", "POSTROUTING", "1")
	n.mustApply(ops...)
	compare(t, "put in order", want, n.dump())
	rules := strings.Split(strings.TrimSpace(n.run("iptables", "-t", "nat", "-S", "POSTROUTING")), "\n")
	for i, part := range []string{"-P", "TOWTANK-A", "TOWTANK-B", "10.9.9.0", "10.9.9.1", "10.9.9.2"} {
		if i >= len(rules) || !strings.Contains(rules[i], part) || len(rules) != 6 {
			t.Fatalf("rules are\n%s", strings.Join(rules, "\n"))
		}
	}
}

// While addresses keep changing, Linux interrupts dumps that are longer than one message. This must not make Open, Dump
// or Apply fail.
func TestReadWhileAddressesComeAndGo(t *testing.T) {
	n := start(t)
	var many strings.Builder
	for i := range 600 {
		fmt.Fprintf(&many, "addr add 10.9.%d.%d/32 dev eth0\n", i/250, i%250+1)
	}
	batch := func(commands string) error {
		cmd := exec.Command("ip", "-n", n.name, "-batch", "-")
		cmd.Stdin = strings.NewReader(commands)
		return cmd.Run()
	}
	if err := batch(many.String()); err != nil {
		t.Fatal(err)
	}
	end := make(chan struct{})
	ended := make(chan error)
	go func() {
		for {
			select {
			case <-end:
				ended <- nil
				return
			case <-time.After(time.Millisecond):
			}
			if err := batch("addr add 10.8.0.1/32 dev eth0\naddr del 10.8.0.1/32 dev eth0\n"); err != nil {
				ended <- err
				return
			}
		}
	}()
	for range 40 {
		h, err := linux.Open(linux.Config{Netns: n.name, StateFile: n.state + ".second", Post: func(func()) {}})
		if err != nil {
			t.Error(err)
			break
		}
		h.Close()
		n.dump()
		n.mustApply(put(host.Address{Prefix: netip.MustParsePrefix("172.18.0.50/32"), Link: "eth0", Proto: 116}))
	}
	close(end)
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// The gateway address already exists when Towtank takes over a node. Linux 6.1 stores the protocol of addresses, but
// does not set it on an existing IPv4 address. e2e/guest/exec runs this test on that kernel.
func TestAddressThatIsTakenOver(t *testing.T) {
	n := start(t)
	n.mustApply(put(host.Address{Prefix: netip.MustParsePrefix("172.18.0.50/32"), Link: "eth0", Proto: 116}))
	n.run("ip", "link", "add", "taken0", "type", "veth", "peer", "name", "taken1")
	n.run("ip", "link", "set", "taken0", "alias", "towtank:x")
	for _, prefix := range []string{"10.77.0.1/24", "fd00:77::1/64"} {
		a := host.Address{Prefix: netip.MustParsePrefix(prefix), Link: "taken0", Proto: 116}
		n.run("ip", "addr", "add", prefix, "dev", "taken0")
		n.mustApply(put(a))
		n.Close()
		n.open()
		if !strings.Contains(strings.Join(n.dump(), "\n"), a.String()) {
			t.Errorf("the next agent does not know %s as its own", prefix)
		}
	}
}
