package check

import (
	"testing"

	. "github.com/onsi/gomega"
)

func TestOverriddenRules(t *testing.T) {
	NewWithT(t).Expect(blockingRules(`*filter
:FORWARD DROP [0:0]
-A INPUT -s 192.0.2.9/32 -j DROP
-A FORWARD -m comment --comment towtank-0 -j TOWTANK-FORWARD
-A FORWARD -m comment --comment "kubernetes forwarding rules" -j KUBE-FORWARD
-A FORWARD -m conntrack --ctstate INVALID -j DROP
-A FORWARD -d 192.0.2.1/32 -j DROP
-A FORWARD -j DOCKER-USER
-A FORWARD -j LOGDROP
-A FORWARD -m comment --comment "the rest" -j REJECT --reject-with icmp-host-prohibited
-A DOCKER-USER -d 192.0.2.2/32 -j REJECT
-A KUBE-FORWARD -d 10.96.0.9/32 -j DROP
-A LOGDROP -j LOG
-A LOGDROP -j DROP
-A TOWTANK-FORWARD -i gw0 -m comment --comment towtank-50 -j DROP
COMMIT
`)).To(HaveExactElements(
		blockingRule{"-A FORWARD -d 192.0.2.1/32 -j DROP", false},
		blockingRule{"-A DOCKER-USER -d 192.0.2.2/32 -j REJECT", false},
		blockingRule{"-A LOGDROP -j DROP", true}))
}

func TestUnreadFirewallIsReported(t *testing.T) {
	g := NewWithT(t)
	g.Expect(forwardAdvice("n1", "# Table `filter' is incompatible", "", false)).To(ContainSubstring("not be read"))
	g.Expect(forwardAdvice("n1", "", "", true)).To(ContainSubstring("not be read"))
	g.Expect(forwardAdvice("n1", "-A FORWARD -j TOWTANK-FORWARD", "", false)).To(BeEmpty())
}

func TestRejectingSubChainIsAlwaysNamed(t *testing.T) {
	g := NewWithT(t)
	const site = "-A FORWARD -j TOWTANK-FORWARD\n-A FORWARD -d 192.0.2.1/32 -j site\n-A site -j REJECT\n"
	g.Expect(forwardAdvice("n1", site, "", true)).To(BeEmpty(), "the rule protects one machine")
	g.Expect(forwardAdvice("n1", site+"-A FORWARD -i docker0 -j site\n", "", true)).To(BeEmpty(), "Docker's traffic")
	for _, matches := range []string{
		"", "-o eth0 -m comment --comment end", "! -i lo", "-i gw0", "-m conntrack --ctstate NEW",
	} {
		jump := "-A FORWARD " + matches + " -j site\n"
		for _, hostRulesFirst := range []bool{true, false} {
			g.Expect(forwardAdvice("n1", "", site+jump, hostRulesFirst)).To(ContainSubstring(`"-A site -j REJECT"`))
		}
	}
}
