package addresses

import (
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// Agents parse each other's conditions, including those of other releases. Released agents write and read these texts,
// so they must not change. The scenarios EG-18-who-has-it-and-why, refused-by-every-node and address-of-a-pool-by-hand
// check that agents write them.
func TestReadsTheConditionsOfReleasedAgents(t *testing.T) {
	for _, message := range []string{
		"the address is on node n2",
		"the address is on node n2" + obstacle{message: "192.0.2.50 is outside the subnet"}.suffix(),
		"the address is on node n2; node n1 does not answer",
		"the address is on node n2; not used: fd00::50: Pods have no IPv6 addresses",
	} {
		if got := holderOf(v1beta1.EgressCondition{Status: corev1.ConditionTrue, Message: message}); got != "n2" {
			t.Errorf("%q names the holder %q, want n2", message, got)
		}
	}
	if notUsedPrefix != "; not used: " {
		t.Errorf("further addresses follow %q", notUsedPrefix)
	}

	blocked := &v1beta1.Egress{Status: v1beta1.EgressStatus{Conditions: []v1beta1.EgressCondition{
		{Type: "IPAssigned", Status: corev1.ConditionFalse, Message: "on node n2: no mark is left: 8191 are in use"},
	}}}
	if got := blockedNodeOf(blocked); got != "n2" {
		t.Errorf("the problem is that of %q, want n2", got)
	}

	conditions := []v1beta1.EgressCondition{
		{Type: "Node/n1", Status: corev1.ConditionFalse, Message: "172.18.0.50 was refused: no such device"},
		{Type: "Node/n2", Status: corev1.ConditionTrue, Message: "172.18.0.50 is on the node, and not by the agent"},
		{Type: "Node/n3", Status: corev1.ConditionFalse, Message: "172.18.0.5 was refused: no such device"},
	}
	for node, want := range map[string]int{"n1": rankRefused, "n2": rankPresent, "n3": rankNeutral} {
		if got, _ := nodeRank(conditions, []netip.Addr{netip.MustParseAddr("172.18.0.50")}, node); got != want {
			t.Errorf("%s has rank %d, want %d", node, got, want)
		}
	}
}

// If a condition has the fields node and address, its message is not parsed.
func TestReadsTheFieldsOfConditions(t *testing.T) {
	c := v1beta1.EgressCondition{Type: "IPAssigned", Status: corev1.ConditionTrue, Message: "other words", Node: "n2"}
	if got := holderOf(c); got != "n2" {
		t.Errorf("the holder is %q, want n2", got)
	}
	c.Status = corev1.ConditionFalse
	blocked := &v1beta1.Egress{Status: v1beta1.EgressStatus{Conditions: []v1beta1.EgressCondition{c}}}
	if holder, node := holderOf(c), blockedNodeOf(blocked); holder != "" || node != "n2" {
		t.Errorf("the holder is %q and the problem that of %q, want none and n2", holder, node)
	}
	own := []v1beta1.EgressCondition{{Type: "Node/n1", Status: corev1.ConditionTrue, Address: "172.18.0.50"}}
	if got, _ := nodeRank(own, []netip.Addr{netip.MustParseAddr("172.18.0.50")}, "n1"); got != rankPresent {
		t.Errorf("n1 has rank %d, want %d", got, rankPresent)
	}
}
