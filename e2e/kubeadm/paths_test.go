//go:build linux

package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"sync"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/lib/version"
)

// The outcomes of a path, other than the name of the server that replies.
const (
	drop   = string(peer.Drop)
	reject = string(peer.Reject)
)

// paths lists connections with the outcomes that docs/reference/services.md and policies.md promise, without and with
// testdata/policy.yaml. The node ports are 30001 for web1, 30002 for web2, and 30003 for web2 with
// externalTrafficPolicy Local.
var paths = []struct {
	path
	withoutPolicy, withPolicy string
}{
	// Pod IPs
	{path{"client1", "web1", ""}, "web1", drop},
	{path{"client1", "web2", ""}, "web2", drop},
	{path{"client2", "web1", ""}, "web1", "web1"},
	{path{"client2", "web2", "udp"}, "web2", "web2"},
	{path{"node1", "web1", ""}, "web1", "web1"},
	{path{"node1", "web2", ""}, "web2", drop},
	// ClusterIPs
	{path{"client1", "svc/web2", ""}, "web2", drop},
	{path{"client2", "svc/web1", ""}, "web1", "web1"},
	{path{"client2", "svc/web1", "udp"}, "web1", "web1"},
	{path{"client1", "svc/empty", ""}, reject, reject},
	{path{"node2", "svc/web2", ""}, "web2", "web2"},
	{path{"node2", "svc/web1", ""}, "web1", drop},
	// Node ports
	{path{"client2", "node2:30002", ""}, "web2", "web2"},
	{path{"client2", "node2:30001", ""}, "web1", drop}, // web1 sees the gateway of node2
	{path{"client2", "node1:30001", ""}, "web1", drop},
	{path{"client1", "node1:30001", ""}, "web1", drop},
	{path{"node1", "node1:30002", ""}, "web2", drop},
	{path{"outside", "node1:30001", ""}, "web1", drop},
	{path{"outside", "node1:30002", "udp"}, "web2", drop},
	// externalTrafficPolicy: Local
	{path{"outside", "node2:30003", ""}, "web2", "web2"},
	{path{"outside", "node1:30003", ""}, drop, drop},
	{path{"client2", "node2:30003", ""}, "web2", "web2"},
	{path{"client1", "node2:30003", ""}, "web2", drop},
	// A Pod to itself
	{path{"web1", "svc/web1", ""}, "web1", "web1"},
	{path{"web1", "node1:30001", ""}, "web1", "web1"},
	// A host port
	{path{"outside", "node2:8082", ""}, "web2", "web2"},
	{path{"client2", "node2:8082", ""}, "web2", "web2"},
	{path{"client1", "node2:8082", ""}, "web2", drop},
	// Nodes and the outside
	{path{"client1", "node2", ""}, "node2", "node2"},
	{path{"client1", "outside", ""}, "outside", "outside"},
	{path{"web2", "outside", ""}, "outside", drop},
}

// testPaths compares real packets with the expected outcomes and with towtank trace, for one mode of kube-proxy.
func (o *operator) testPaths(mode string) {
	o.createShop(version.Image)
	o.awaitKubeProxy(mode)
	for _, withPolicy := range []bool{false, true} {
		if withPolicy {
			o.addPolicy()
		} else {
			o.removePolicy()
		}
		traced := o.traceAll()
		for i, p := range paths {
			want := p.withoutPolicy
			if withPolicy {
				want = p.withPolicy
			}
			got := o.probe(p.path)
			outcome := string(got.Verdict)
			if got.Verdict == peer.OK {
				outcome = got.Name
			}
			where := fmt.Sprintf("policy=%t, %s", withPolicy, p.path)
			o.t.Logf("%s: %s; trace: %s", where, outcome, traced[i].verdict)
			if outcome != want {
				o.t.Errorf("%s: packets get %s, want %s", where, outcome, want)
			}
			seen := string(got.Verdict)
			if got.Verdict == peer.OK {
				seen += " source=" + got.Source.String()
			}
			if traced[i].verdict != seen {
				o.t.Errorf("%s: packets get %s, but trace says:\n%s", where, seen, traced[i].output)
			}
		}
	}
	o.removePolicy()
}

// awaitKubeProxy waits until, on both nodes, kube-proxy's rules for mode contain the shop's endpoints, and the rules
// for the other mode do not mention the shop.
func (o *operator) awaitKubeProxy(mode string) {
	rules := map[string]string{"iptables": "iptables-save -t nat", "nftables": "nft list table ip kube-proxy || true"}
	for _, n := range nodes {
		for name, command := range rules {
			served := And(ContainSubstring("shop/web1"), ContainSubstring("shop/web2"),
				ContainSubstring(o.hosts["web1"].ip.String()), ContainSubstring(o.hosts["web2"].ip.String()))
			if name != mode {
				served = Not(ContainSubstring("shop/"))
			}
			o.Eventually(o.runOn).WithArguments(n, command).Should(served)
		}
	}
}

// trace is the output of towtank trace. The verdict "ok" includes the source address that the server sees.
type trace struct{ verdict, output string }

var verdictLine = regexp.MustCompile(`(?m)^verdict: (ok source=\S+|\w+)`)

// traceAll traces all paths, two at a time.
func (o *operator) traceAll() []trace {
	traces := make([]trace, len(paths))
	slots := make(chan struct{}, 2)
	var all sync.WaitGroup
	for i, p := range paths {
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			to, flow := o.target(p.path)
			target := fmt.Sprintf("%s:%d/%s", to.traceName, flow.Port, flow.Proto)
			out, err := exec.Command("towtank", "trace", "--context", "kubernetes-admin@kubernetes",
				o.hosts[p.from].traceName, target).CombinedOutput()
			traces[i].output = strings.TrimSpace(fmt.Sprintf("%s\nerror: %v", out, err))
			if m := verdictLine.FindStringSubmatch(string(out)); m != nil && err == nil {
				traces[i].verdict = m[1]
			}
		})
	}
	all.Wait()
	return traces
}
