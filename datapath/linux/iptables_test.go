//go:build linux

package linux

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/datapath/host"
)

// kubeProxy returns the iptables-save output of a node where kube-proxy serves the given number of Services, each with
// one endpoint.
func kubeProxy(services int) string {
	var b strings.Builder
	b.WriteString("*nat\n:PREROUTING ACCEPT [0:0]\n:KUBE-SERVICES - [0:0]\n")
	b.WriteString("-A PREROUTING -m comment --comment towtank-0 -j TOWTANK-PREROUTING\n-A PREROUTING -j " +
		"KUBE-SERVICES\n")
	for i := range services {
		fmt.Fprintf(&b, "-A KUBE-SERVICES -d 10.96.%[1]d.%[2]d/32 -p tcp -m comment --comment \"default/s%[3]d "+
			"cluster IP\" "+
			"-m tcp --dport 80 -j KUBE-SVC-%[3]d\n-A KUBE-SVC-%[3]d -m comment --comment default/s%[3]d -j "+
			"KUBE-SEP-%[3]d\n"+
			"-A KUBE-SEP-%[3]d -p tcp -m comment --comment default/s%[3]d -m tcp -j DNAT --to-destination "+
			"10.10.%[1]d.%[2]d:80\n",
			i/250%250, i%250, i)
	}
	return b.String() + "COMMIT\n"
}

// Rules in a built-in chain that we use are parsed. For rules in foreign chains, only the text is kept.
func TestReadTables(t *testing.T) {
	nat := parseTables(host.V4, kubeProxy(2))["nat"]
	if got := nat["PREROUTING"]; len(got) != 2 || got[0].spec == nil || got[1].spec == nil {
		t.Errorf("PREROUTING has %v", got)
	}
	got := nat["KUBE-SERVICES"]
	if len(got) != 2 || got[0].spec != nil || !strings.HasPrefix(got[0].text, "-d 10.96.0.0/32") {
		t.Errorf("KUBE-SERVICES has %v", got)
	}
}

func BenchmarkReadTablesOfKubeProxy(b *testing.B) {
	text := kubeProxy(30_000)
	for b.Loop() {
		parseTables(host.V4, text)
	}
}

func TestRewriteKeepsAJumpLast(t *testing.T) {
	const (
		first = "-m comment --comment towtank-0 -j TOWTANK-FORWARD"
		last  = "-m comment --comment towtank-65535 -j TOWTANK-ACCEPT"
		drop  = "-d 192.0.2.1/32 -j DROP"
	)
	for name, c := range map[string]struct {
		old     []string
		handles bool
		want    []string
	}{
		"in place":  {old: []string{first, drop, last, "-j DROP"}},
		"too early": {old: []string{first, last, drop}, want: []string{"-D FORWARD " + last, "-I FORWARD 3 " + last}},
		"too late": {old: []string{first, "-j DROP", last},
			want: []string{"-D FORWARD " + last, "-I FORWARD 2 " + last}},
		"deleted afterwards": {old: []string{first, last, drop}, handles: true, want: []string{"-I FORWARD 4 " + last}},
	} {
		old := parseTables(host.V4, "*filter\n-A FORWARD "+strings.Join(c.old, "\n-A FORWARD "))["filter"]["FORWARD"]
		for i := range old {
			if c.handles {
				old[i].handle = uint64(i + 1)
			}
		}
		want := host.Arrange("filter", "FORWARD", old, func(r liveRule) *host.RuleSpec { return r.spec }, nil, nil, nil)
		if got, _ := diffChain("filter", "FORWARD", old, want); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
