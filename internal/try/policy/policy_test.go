package policy_test

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/policy"
)

// Evaluate is compared with the reference model and with packets by the laws in package reach.

var edges = []uint16{1, 2, 3, 79, 80, 81, 65534, 65535}

func randomRanges(r *rand.Rand) (out []policy.PortRange) {
	for range r.IntN(4) {
		a, b := edges[r.IntN(len(edges))], edges[r.IntN(len(edges))]
		out = append(out, policy.PortRange{Protocol: policy.Protocols[r.IntN(3)], First: min(a, b), Last: max(a, b)})
	}
	return out
}

func inAny(ranges []policy.PortRange, port uint16, protocol corev1.Protocol) bool {
	return slices.ContainsFunc(ranges, func(p policy.PortRange) bool { return p.Has(port, protocol) })
}

func TestPortSets(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		a := randomRanges(r)
		b := randomRanges(r)
		s := policy.PortsOf(a...)
		u := policy.PortsOf(b...)
		pieces, other := policy.Partition(a)
		if other.Protocol != "" && s.Has(other.First, other.Protocol) {
			t.Fatalf("%v: the other port is %v", a, other)
		}
		for _, protocol := range policy.Protocols {
			for _, port := range edges {
				inA := inAny(a, port, protocol)
				inB := inAny(b, port, protocol)
				if s.Union(u).Has(port, protocol) != (inA || inB) ||
					s.Intersect(u).Has(port, protocol) != (inA && inB) ||
					s.Subtract(u).Has(port, protocol) != (inA && !inB) || inAny(pieces, port, protocol) != inA {
					t.Fatalf("%v and %v are wrong at %d/%s", a, b, port, protocol)
				}
			}
		}
		for _, piece := range pieces {
			for _, p := range a {
				if p.Has(piece.First, piece.Protocol) != p.Has(piece.Last, piece.Protocol) {
					t.Fatalf("%v has a part of the piece %v", p, piece)
				}
			}
		}
	}
}

func TestAddressesThatAreNotKnown(t *testing.T) {
	private := policy.AddrsOf(policy.Prefixes("10.0.0.0/8", "192.168.0.0/16")...)
	ofPod := policy.Address{In: private, Coarse: true}
	ofNode := policy.Address{In: private}
	last := policy.Exactly(netip.MustParseAddr("255.255.255.255"))
	for _, c := range []struct {
		cidr, except string
		address      policy.Address
		want         policy.Match
	}{
		{"0.0.0.0/0", "", ofPod, policy.Yes},
		{"::/0", "", ofPod, policy.No},
		{"10.0.0.0/8", "", ofPod, policy.Maybe},
		{"0.0.0.0/0", "10.244.0.0/16", ofPod, policy.Maybe},
		{"0.0.0.0/0", "10.1.1.0/24", ofPod, policy.Yes},
		{"10.1.1.0/24", "", ofPod, policy.No},
		{"10.1.1.0/24", "", ofNode, policy.Maybe},
		{"11.0.0.0/8", "", ofNode, policy.No},
		{"0.0.0.0/0", "", last, policy.Yes},
		{"0.0.0.0/0", "255.255.255.255/32", last, policy.No},
		{"0.0.0.0/0", "", policy.Exactly(netip.IPv6Unspecified()), policy.No},
	} {
		n := policy.NetworksOf(policy.Block{CIDR: netip.MustParsePrefix(c.cidr), Except: policy.Prefixes(c.except)})
		if got := n.Match(c.address); got != c.want {
			t.Errorf("%s except %q, for %v: found %d, want %d", c.cidr, c.except, c.address, got, c.want)
		}
	}
}

// Either of two policies with one priority may come first, so only what both decide alike is certain.
func TestEqualPriorities(t *testing.T) {
	of := func(action policy.Action, priority int32) *policy.Policy {
		p := &policy.Policy{Tier: policy.Admin, Priority: priority, Restricts: [2]bool{true, true}}
		p.Rules[policy.Ingress] = []*policy.Rule{{Policy: p, Action: action, Everybody: true}}
		return p
	}
	for priority, possible := range map[int32]bool{1: true, 2: false} {
		pod := &policy.Pod{}
		pod.Add(of(policy.Deny, 1))
		pod.Add(of(policy.Allow, priority))
		if a := policy.Evaluate(policy.Ingress, pod, policy.Endpoint{}); !a.Certain.IsEmpty() ||
			a.Possible.IsEmpty() == possible {
			t.Errorf("with an Allow of priority %d: found %+v", priority, a)
		}
	}
}

func TestExampleIsInANewNamespace(t *testing.T) {
	for text, want := range map[string]string{
		"":                                     "",
		"kubernetes.io/metadata.name in (a,b)": "b",
		"kubernetes.io/metadata.name=a":        "none",
		"team,!team":                           "none",
	} {
		namespaces, err := labels.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		s := policy.NewSelector("", namespaces, labels.Set{"app": "web"}.AsSelector())
		got := "none"
		if p := s.Example(func(name string) bool { return name == "a" }); p != nil && s.Matches(p) {
			got = p.Namespace
		}
		if got != want {
			t.Errorf("%q: found %q, want %q", text, got, want)
		}
	}
}
