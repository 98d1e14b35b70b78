package tank

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/onsi/gomega/types"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
)

// Holders returns the names of the running nodes that have the address ip, such as an Egress IP, on an interface or in
// a proxy neighbour entry. It inspects the nodes, and ignores the status of Egresses and Services. If the test fails
// before it runs another command on the cluster, [Tank.Report] explains why these nodes have the address.
func (k *Tank) Holders(ip string) []string {
	k.t.Helper()
	a := k.Address(ip)
	holders := a.holders()
	k.lock.Lock()
	defer k.lock.Unlock()
	k.lastHoldersQuery = a.ip
	return holders
}

// Holder returns the name of the node that has an IP address. It fails the test unless [Tank.Holders] finds exactly one
// node.
func (k *Tank) Holder(ip string) string {
	k.t.Helper()
	holders := k.Holders(ip)
	if len(holders) != 1 {
		k.t.Fatalf("want one node to hold %s, found [%s]", ip, strings.Join(holders, " "))
	}
	return holders[0]
}

// An Address is an IP address that nodes may hold, such as an Egress IP. Check it with [BeHeldBy].
type Address struct {
	k  *Tank
	ip netip.Addr
}

// Address returns an [Address] for [BeHeldBy]. It does not inspect the nodes. The argument is an IP address, or a name
// such as egress/NAME or lb/NAMESPACE/NAME. A name stands for the address that the object has now; with [AutoSettle],
// the cluster settles first. The test fails unless the object has exactly one address. [Tank.Holder] and [Tank.Holders]
// accept the same names.
func (k *Tank) Address(ip string) Address {
	k.t.Helper()
	if address, err := netip.ParseAddr(ip); err == nil {
		return Address{k, address}
	}
	name, err := lang.ParseAddress(ip)
	if err != nil {
		k.t.Fatalf("tank: Address: found %q, allowed: an IP address, egress/NAME or lb/NAMESPACE/NAME", ip)
	}
	k.settleOrWarn()
	k.lock.Lock()
	addresses, err := k.live.Addresses(name)
	if err != nil && name.Kind == lang.AddrEgress {
		addresses = k.requestedIPs(name.Name)
	}
	k.lock.Unlock()
	switch {
	case len(addresses) == 0 && err != nil:
		k.t.Fatalf("tank: %s has no address: %v", ip, err)
	case len(addresses) != 1:
		k.t.Fatalf("tank: %s has the addresses %v, but needs exactly one: pass an IP address instead", ip, addresses)
	}
	return Address{k, addresses[0]}
}

// requestedIPs returns the addresses in the spec of the named Egress. Its status has none while no node holds them. The
// caller must hold k.lock.
func (k *Tank) requestedIPs(egress string) (ips []netip.Addr) {
	k.live.API(func(c *kube.Cluster) {
		o, err := c.Get(kube.KindEgress, "", egress)
		if err != nil {
			return
		}
		for _, a := range o.(*v1beta1.Egress).Spec.Addresses() {
			if ip, err := netip.ParseAddr(a.IP); err == nil {
				ips = append(ips, ip)
			}
		}
	})
	return ips
}

// GomegaString returns the short description that Gomega prints in failure messages.
func (a Address) GomegaString() string { return a.ip.String() }

func (a Address) holders() []string {
	a.k.t.Helper()
	a.k.settleOrWarn()
	a.k.lock.Lock()
	defer a.k.lock.Unlock()
	return a.k.live.Holders(a.ip)
}

func (a Address) explainHolders() string {
	a.k.lock.Lock()
	defer a.k.lock.Unlock()
	return report.Sentence(a.k.live.WhyHeld(a.ip))
}

// BeHeldBy succeeds if exactly one node has an [Address], and that node is among the given nodes. Without arguments, it
// succeeds if no node has the address. The failure message explains why the current holders have it.
func BeHeldBy(nodes ...string) types.GomegaMatcher { return &holderMatcher{nodes: nodes} }

type holderMatcher struct{ nodes, holders []string }

func (m *holderMatcher) Match(actual any) (bool, error) {
	a, is := actual.(Address)
	if !is {
		return false, fmt.Errorf("found %T, want a tank.Address", actual)
	}
	a.k.t.Helper()
	m.holders = a.holders()
	for _, node := range m.nodes {
		if !a.k.nodeEverExisted(node) {
			return false, fmt.Errorf("there has never been a node %s", node)
		}
	}
	met := len(m.holders) == 1 && slices.Contains(m.nodes, m.holders[0])
	if len(m.nodes) == 0 {
		met = len(m.holders) == 0
	}
	if err := a.k.judgeMatch("the holder of "+a.ip.String(), m.checkSubject(a, met)); err != nil {
		return false, fmt.Errorf("%s: %w", a.ip, err)
	}
	return met, nil
}

// checkSubject reports a result that says nothing about where the address is.
func (m *holderMatcher) checkSubject(a Address, met bool) subject.Check {
	a.k.lock.Lock()
	defer a.k.lock.Unlock()
	history := a.k.live.History()
	if len(m.holders) > 0 {
		history.AddAddresses(a.ip)
	}
	switch {
	case len(m.nodes) == 0:
		return history.Requested(a.ip)
	case met || len(m.holders) == 1 || !isNegated():
		return nil
	}
	holders := cmp.Or(strings.Join(m.holders, " and "), "no node")
	return subject.NegatedInVain.Textf("the address is on %s, so the negation does not show that it has moved",
		holders).Check()
}

func (k *Tank) nodeEverExisted(name string) bool {
	k.lock.Lock()
	defer k.lock.Unlock()
	isMachine := slices.ContainsFunc(k.live.Machines(), func(m runner.Machine) bool { return m.Name == name })
	return isMachine || k.live.History().Had(kube.KindNode, name)
}

func (m *holderMatcher) FailureMessage(actual any) string {
	a := actual.(Address)
	step := lang.ExpectOwner{IP: a.ip} // so that a replay fails as well
	for _, node := range m.nodes {
		step.Of = append(step.Of, lang.NodeRef{Name: node})
	}
	if len(step.Of) == 0 {
		step.Of = []lang.NodeRef{{Name: lang.NoNode}}
	}
	a.k.lock.Lock()
	a.k.recordLine(lang.Line{Step: step})
	a.k.noteFailedStep()
	a.k.lock.Unlock()
	return m.explain(a, "")
}

func (m *holderMatcher) NegatedFailureMessage(actual any) string {
	return m.explain(actual.(Address), "not ")
}

func (m *holderMatcher) explain(a Address, not string) string {
	want := cmp.Or(strings.Join(m.nodes, " or "), "no node")
	got := cmp.Or(strings.Join(m.holders, " and "), "no node")
	return fmt.Sprintf("the holder of %s\n  want  %s%s\n  got   %s\n  %s\n", a.ip, not, want, got, a.explainHolders())
}
