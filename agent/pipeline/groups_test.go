package pipeline

import (
	"slices"
	"testing"

	of "towtank/datapath/openflow"
)

// For any number of endpoints, the weights of a group add up to the number of slots that Open vSwitch uses, and the
// shares differ by at most a tenth. TestSharesOfEndpoints in datapath/ovs checks this against real Open vSwitch.
func TestSlotsAreDistributedEvenly(t *testing.T) {
	counts := []int{409, 410, 1000, 5000}
	for n := 3; n <= 260; n++ {
		counts = append(counts, n)
	}
	for _, n := range counts {
		s := &Service{SubGroups: func(_ uint32, i int) uint32 {
			if i >= limitsOf(nil).parts(n) {
				t.Fatalf("%d endpoints: part %d has no id", n, i)
			}
			return 2 + uint32(i)
		}, limits: limitsOf(nil)}
		var endpoints []of.Bucket
		for i := range n {
			endpoints = append(endpoints, of.Bucket{Actions: []of.Action{of.Output(uint32(i + 1))}})
		}
		l := &List{}
		shares := make([]int, n)
		s.addWeightedGroup(l, 1, 1, endpoints)
		for _, o := range l.Objects() {
			g, ok := o.(*of.Group)
			if !ok || (g.ID() == 1 && limitsOf(nil).parts(n) > 0) {
				continue
			}
			sum := 0
			for _, b := range g.Buckets() {
				sum += int(b.Weight)
				shares[b.Actions[0].(of.OutputAction).Port-1] += int(b.Weight)
			}
			if g.Buckets()[0].Weight != 1 || sum > 1<<groupBits || sum&(sum-1) != 0 {
				t.Fatalf("%d endpoints: the weights are no slots: %s", n, g)
			}
		}
		if minShare, maxShare := slices.Min(shares), slices.Max(shares); l.Err() != nil || 10*maxShare > 11*minShare {
			t.Errorf("%d endpoints get %d to %d slots (%v)", n, minShare, maxShare, l.Err())
		}
	}
}
