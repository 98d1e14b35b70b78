package addresses_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"towtank/agent/boundary"
	"towtank/agent/rendertest"
	"towtank/agent/state"
)

// placement is the node n1 in a cluster with n2. Both are in a pool, from which one Egress has the address ip.
type placement struct {
	*rendertest.Node
	t  *testing.T
	ip netip.Addr
}

// newPlacement returns a placement whose address the rendezvous hash gives to the node preferred.
func newPlacement(t *testing.T, preferred string) *placement {
	p := &placement{Node: rendertest.New(t, newConcerns), t: t, ip: netip.MustParseAddr("172.18.0.60")}
	p.Cfg.MaxEgressIPsPerNode = 1
	for (state.Weight(p.ip.String(), "n1") > state.Weight(p.ip.String(), "n2")) != (preferred == "n1") {
		p.ip = p.ip.Next()
	}
	p.selectNodes("{}")
	p.Apply(t, fmt.Sprintf(`kind: Egress
metadata: {name: placed}
spec: {appliedTo: {podSelector: {matchLabels: {app: server}}}, externalIPPool: p, egressIP: %s}`, p.ip))
	return p
}

func (p *placement) selectNodes(selector string) {
	p.Apply(p.t, fmt.Sprintf(`kind: ExternalIPPool
metadata: {name: p}
spec: {ipRanges: [{start: %s, end: %[1]s}], nodeSelector: %s}`, p.ip, selector))
}

// gossip lets the node converge, and then changes its view of the members.
func (p *placement) gossip(change func(e *boundary.MembersEvent)) {
	p.Converge(p.t)
	e := p.Membership
	change(&e)
	p.Handle(e)
}

// claimByN2 reports that n2 has taken the address.
func (p *placement) claimByN2() {
	p.gossip(func(e *boundary.MembersEvent) {
		e.Claims = []boundary.Claim{{IP: p.ip, Holder: "n2", Term: 7, Revision: 1}}
	})
}

// hasAddress reports whether the text of some objects includes the address itself.
func (p *placement) hasAddress(text string) bool {
	return strings.Contains(text, p.ip.String()+"/32 dev ")
}

// The node adds a free address only after its SNAT rule, so that no packet leaves untranslated, and claims it last.
func TestAddressIsPreparedThenAddedThenClaimed(t *testing.T) {
	p := newPlacement(t, "n1")
	if text := p.Text(); !strings.Contains(text, "--to-source "+p.ip.String()) || p.hasAddress(text) {
		t.Errorf("at first, want the SNAT rule without the address, got:\n%s", text)
	}
	if text := p.Converge(t); !p.hasAddress(text) || len(p.Membership.Claims) != 1 {
		t.Errorf("in the end, want the address and its claim, got the claims %+v and:\n%s", p.Membership.Claims, text)
	}
}

// No timer fires in these cases, so a node acts only if it need not wait for a better candidate.
func TestPlacement(t *testing.T) {
	loseN2 := func(e *boundary.MembersEvent) { e.Alive = []string{"n1"} }
	claim := func(holder string, term, revision uint64, grade boundary.Grade) *boundary.Claim {
		return &boundary.Claim{Holder: holder, Term: term, Revision: revision, Grade: grade}
	}
	for _, c := range []struct {
		name, preferred string
		run             func(p *placement)
		wantAddress     bool
		wantClaim       *boundary.Claim
	}{
		{"the best node takes a free address", "n1", func(*placement) {
		}, true, claim("n1", 1, 1, boundary.GradeReady)},
		{"the second node waits for the best", "n2", func(*placement) {
		}, false, nil},
		{"the second node does not wait for a node that cannot forward", "n2", func(p *placement) {
			p.gossip(func(e *boundary.MembersEvent) {
				e.Readiness = map[string]boundary.Readiness{"n2": boundary.Unable}
			})
		}, true, claim("n1", 1, 1, boundary.GradeReady)},
		{"a node takes over from a dead holder with a higher term", "n2", func(p *placement) {
			p.claimByN2()
			p.gossip(loseN2)
		}, true, claim("n1", 8, 1, boundary.GradeReady)},
		{"a holder without an agent keeps the address while it forwards", "n2", func(p *placement) {
			p.claimByN2()
			p.gossip(func(e *boundary.MembersEvent) {
				loseN2(e)
				e.Unattended = []string{"n2"}
				e.Forwarding = []string{"n2"}
			})
		}, false, claim("n2", 7, 1, boundary.GradeReady)},
		{"a holder keeps the address until the better node has claimed it", "n2", func(p *placement) {
			p.gossip(loseN2)
			p.gossip(func(e *boundary.MembersEvent) { e.Alive = []string{"n1", "n2"} })
		}, true, claim("n1", 1, 1, boundary.GradeReady)},
		{"a holder yields to the claim of the better node", "n2", func(p *placement) {
			p.gossip(loseN2)
			p.gossip(func(e *boundary.MembersEvent) { e.Alive = []string{"n1", "n2"} })
			p.claimByN2()
		}, false, claim("n2", 7, 1, boundary.GradeReady)},
		{"a holder outside the pool marks its claim as vacant", "n1", func(p *placement) {
			p.Converge(p.t)
			p.selectNodes("{matchLabels: {gateway: none}}")
		}, false, claim("n1", 1, 2, boundary.GradeVacant)},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newPlacement(t, c.preferred)
			c.run(p)
			if text := p.Converge(t); p.hasAddress(text) != c.wantAddress {
				t.Errorf("want the address %s on the node: %t, got:\n%s", p.ip, c.wantAddress, text)
			}
			var want []boundary.Claim
			if c.wantClaim != nil {
				want = append(want, *c.wantClaim)
				want[0].IP = p.ip
			}
			if !slices.Equal(p.Membership.Claims, want) {
				t.Errorf("the claims are %+v, want %+v", p.Membership.Claims, want)
			}
		})
	}
}

// After a partition, each of two holders may have the winning claim for one address. If both yielded, the group would
// stay split, so the holder of the first address claims the second one back.
func TestHolderOfTheFirstAddressReclaimsTheSecond(t *testing.T) {
	p := newPlacement(t, "n1")
	p.Cfg.MaxEgressIPsPerNode = 2
	second := netip.MustParseAddr("172.18.0.200")
	p.Apply(t, fmt.Sprintf(`kind: ExternalIPPool
metadata: {name: q}
spec: {ipRanges: [{start: %s, end: %[1]s}], nodeSelector: {}}`, second))
	p.Apply(t, fmt.Sprintf(`kind: Egress
metadata: {name: placed}
spec: {appliedTo: {podSelector: {}}, externalIPPools: [p, q], egressIPs: [%s, %s]}`, p.ip, second))
	p.Cfg.Failback = false
	p.gossip(func(e *boundary.MembersEvent) {
		e.Claims = []boundary.Claim{
			{IP: p.ip, Holder: "n1", Term: 7, Revision: 1},
			{IP: second, Holder: "n2", Term: 7, Revision: 1},
		}
	})
	p.Converge(t)
	want := []boundary.Claim{
		{IP: p.ip, Holder: "n1", Term: 7, Revision: 1},
		{IP: second, Holder: "n1", Term: 8, Revision: 1},
	}
	if !slices.Equal(p.Membership.Claims, want) {
		t.Errorf("want the claims %+v, got %+v", want, p.Membership.Claims)
	}
}

// An older agent sends no claims, so only the status shows that it holds the address.
func TestNoAddressIsTakenFromAnOlderAgent(t *testing.T) {
	for _, isOlder := range []bool{true, false} {
		p := newPlacement(t, "n1")
		p.Apply(t, fmt.Sprintf(`kind: Egress
metadata: {name: placed}
spec: {appliedTo: {podSelector: {}}, externalIPPool: p, egressIP: %s}
status: {egressNode: n2, egressIP: %[1]s}`, p.ip))
		p.Apply(t, "kind: Node\nmetadata: {name: n2}\nspec: {unschedulable: true}\n"+
			"status: {addresses: [{type: InternalIP, address: 172.18.0.12}]}")
		members := boundary.MembersEvent{Joined: true, Alive: []string{"n1", "n2"}, Silent: []string{"n2"}}
		if isOlder {
			members.Older = members.Silent
		}
		p.Handle(members)
		p.Converge(t)
		p.RunTimers()
		if text := p.Converge(t); p.hasAddress(text) == isOlder {
			t.Errorf("beside an agent that is older: %t, the node has:\n%s", isOlder, text)
		}
	}
}
