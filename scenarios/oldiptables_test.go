package scenarios_test

import (
	"errors"
	"regexp"
	"slices"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath/host"
	"towtank/tank"
)

// lostMatches are what iptables 1.8.7 leaves out when it saves rules that 1.8.11 wrote. Those versions write them as
// native nftables expressions, which 1.8.7 skips without a warning.
var lostMatches = regexp.MustCompile(` -m (tcp|udp|mark)( !)?( --(sport|dport|mark) \S+)+`)

// ruleText finds the program, table and rule in a line of a dump.
var ruleText = regexp.MustCompile(`(ip6?tables -t \w+) -A (TOWTANK-.*)`)

const twoEgresses = `
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: a}
spec: {appliedTo: {podSelector: {matchLabels: {app: a}}}, egressIP: 172.18.0.60}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: b}
spec: {appliedTo: {podSelector: {matchLabels: {app: b}}}, egressIP: 172.18.0.61}
`

// The host's own iptables saves and restores the rules while the agent is down, as k3s-killall.sh does. The node's
// firewall stays closed, and every connection keeps its source address.
func TestRulesSurviveOldIPTables(t *testing.T) {
	// Only these may lose a match. Check by packets below that a rule opens nothing before you add it.
	harmless := regexp.MustCompile(`-m connmark |-j CONNMARK --save-mark |^iptables -t nat .* -j (ACCEPT|RETURN)$|` +
		`TOWTANK-POSTROUTING .* towtank-100 -j SNAT`)
	for _, datapath := range []string{"userspace", "kernel"} {
		t.Run(datapath, func(t *testing.T) {
			g := NewWithT(t)
			k := tank.Start(t, tank.Nodes("n1", "n2"), tank.With("datapath="+datapath, "proxyAll=true"))
			k.Do("external ext", "address n1 add 172.18.0.60", "address n1 add 172.18.0.61",
				"pod default/a node=n1 app=a", "pod default/b node=n1 app=b", "pod default/c node=n1",
				"pod default/far node=n2 app=b", "pod default/etcd node=n1 hostNetwork=true serve=2379/tcp,2379/udp",
				"settle", "probe ext -> node/n1:2379/tcp expect ok", "probe ext -> node/n1:2379/udp expect ok",
				"host n1 : iptables -A INPUT -p tcp --dport 2379 -j DROP",
				"host n1 : iptables -A INPUT -p udp --dport 2379 -j DROP").Apply(twoEgresses).Settle()
			probes := []string{
				"probe ext -> node/n1:2379/tcp expect drop",
				"probe ext -> node/n1:2379/udp expect drop",
				"probe default/a -> ext expect ok source=172.18.0.60",
				"probe default/b -> ext expect ok source=172.18.0.61",
				"probe default/far -> ext expect ok source=172.18.0.61",
				"probe default/c -> ext expect ok source=node/n1",
				"probe node/n1 -> ext expect ok source=node/n1",
				"probe default/c -> node/n1 expect ok",
				"probe default/far -> default/c expect ok source=default/far",
			}
			k.Do(probes...).Do("agent n1 kill")

			rules := ruleText.FindAllStringSubmatch(k.Read("dump n1"), -1)
			g.Expect(len(rules)).To(BeNumerically(">", 30))
			slices.SortFunc(rules, func(a, b []string) int { // into the order of their chains
				first, err1 := host.ParseIPTables(a[0])
				second, err2 := host.ParseIPTables(b[0])
				g.Expect(errors.Join(err1, err2)).To(Succeed())
				return first.Compare(second)
			})
			rules = slices.CompactFunc(rules, slices.Equal) // units share rules
			for _, m := range rules {
				tool := m[1]
				rule := m[2]
				saved := lostMatches.ReplaceAllString(rule, "")
				if saved != rule && !harmless.MatchString(m[0]) {
					t.Errorf("an old iptables turns\n\t%s into\n\t%s", rule, saved)
				}
				k.Do("host n1 : "+tool+" -D "+rule, "host n1 : "+tool+" -A "+saved)
			}
			k.Do(probes...)

			k.Do("agent n1 start").Settle().Do(probes...)
			k.Do(`expect-dump n1 host has "-m mark ! --mark 0x0/0x1fff"`, "expect-clean n1")
		})
	}
}
