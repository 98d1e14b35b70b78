package rule

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	api "sigs.k8s.io/network-policy-api/apis/v1beta1"
)

func TestMasksCoverExactlyTheRange(t *testing.T) {
	for ports, want := range map[[2]uint16]int{{1, 65534}: 30, {1000, 1999}: 7, {1024, 65535}: 6, {0, 65535}: 1} {
		next, list := int(ports[0]), Ports{6, ports[0], ports[1]}.Masked()
		for _, p := range list {
			if size := int(p.Last-p.First) + 1; int(p.First) != next || size&(size-1) != 0 || next%size != 0 {
				t.Errorf("%v: %v is no mask that begins at %d", ports, p, next)
			}
			next = int(p.Last) + 1
		}
		if next != int(ports[1])+1 || len(list) != want {
			t.Errorf("%v: want %d masks, got %v", ports, want, list)
		}
	}
}

func TestExceptions(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	address := func(last int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(last)}) }
	for range 200 {
		except := []netip.Prefix{netip.MustParsePrefix("fd00::/8")}
		for range 3 {
			except = append(except, netip.PrefixFrom(address(random.IntN(256)), 25+random.IntN(8)).Masked())
		}
		rest := appendExcluding(nil, netip.MustParsePrefix("10.0.0.0/24"), except)
		for last := range 256 {
			has := func(p netip.Prefix) bool { return p.Contains(address(last)) }
			if slices.ContainsFunc(rest, has) == slices.ContainsFunc(except, has) {
				t.Fatalf("without %v: %v is wrong for %s", except, rest, address(last))
			}
		}
	}
}

// Whatever their actions, 25 rules keep their order inside their priority, and a rank has one verdict.
func TestRanks(t *testing.T) {
	actions := []api.ClusterNetworkPolicyRuleAction{"Accept", "Pass", "Deny"}
	for step := range 3 {
		cnp := &api.ClusterNetworkPolicy{Spec: api.ClusterNetworkPolicySpec{Priority: maxPriority}}
		for i := range 25 {
			cnp.Spec.Egress = append(cnp.Spec.Egress, api.ClusterNetworkPolicyEgressRule{Action: actions[i*step%3],
				To: []api.ClusterNetworkPolicyEgressPeer{{Networks: []api.CIDR{"::/0"}}}})
		}
		last := uint16(maxPriority * ranksPerPriority)
		for _, r := range FromClusterPolicy(cnp).Rules {
			if r.Rank < last || r.Rank > LastRank || r.Rank%3 != uint16(r.Verdict) {
				t.Errorf("step %d: %s has the rank %d after %d", step, r.Name, r.Rank, last)
			}
			last = r.Rank
		}
	}
}

func TestInvalidRuleFailsClosed(t *testing.T) {
	invalid := &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{{Key: "a", Operator: "Near"}}}
	for _, peer := range []api.ClusterNetworkPolicyEgressPeer{{}, {Namespaces: invalid}, {Nodes: invalid}} {
		cnp := &api.ClusterNetworkPolicy{}
		cnp.Spec.Subject.Namespaces = &metav1.LabelSelector{}
		for _, action := range []api.ClusterNetworkPolicyRuleAction{"Accept", "Pass"} {
			cnp.Spec.Egress = append(cnp.Spec.Egress, api.ClusterNetworkPolicyEgressRule{Action: action,
				To:        []api.ClusterNetworkPolicyEgressPeer{{Networks: []api.CIDR{"10.0.0.0/8"}}, peer},
				Protocols: []api.ClusterNetworkPolicyProtocol{{DestinationNamedPort: "http"}}})
		}
		p := FromClusterPolicy(cnp)
		if len(p.Rules) != 1 || p.Rules[0].Verdict != Deny ||
			p.Rules[0].String() != "egress[1]: to anywhere, any port" {
			t.Errorf("%+v: want only a rule that denies all, got %+v", peer, p.Rules)
		}
		if len(p.Faults) != 2 || !strings.HasPrefix(p.Faults[0], "spec.egress[0].to[1]: ") {
			t.Errorf("%+v: faults %q", peer, p.Faults)
		}
	}
}
