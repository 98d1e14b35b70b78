package pools

import (
	"slices"
	"testing"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

func TestAnAllocationWithoutANodeIsNoOrphan(t *testing.T) {
	pool := &v1beta1.IPPool{}
	for _, node := range []string{"", "deleted"} {
		allocation := v1beta1.IPAddressState{Owner: v1beta1.IPAddressOwner{Pod: &v1beta1.PodOwner{Node: node}}}
		pool.Status.IPAddresses = append(pool.Status.IPAddresses, allocation)
	}
	c := &Owners{pools: map[string]*v1beta1.IPPool{"p": pool}}
	if got := c.missing("p"); !slices.Equal(got, []owner{{boundary.KindNode, "", "deleted"}}) {
		t.Errorf("the missing owners are %v, want only the deleted Node", got)
	}
}
