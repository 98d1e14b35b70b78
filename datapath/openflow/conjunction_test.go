package openflow

import (
	"strings"
	"testing"
)

func TestConjunctionRefusals(t *testing.T) {
	for in, want := range map[string]string{
		"actions=conjunction(1,0/2)":              "want a clause from 1 to 2",
		"actions=conjunction(1,3/2)":              "want a clause from 1 to 2",
		"actions=conjunction(1,1/1)":              "want 2 to 64 clauses",
		"actions=conjunction(1,1/65)":             "want 2 to 64 clauses",
		"actions=conjunction(1,1)":                "want conjunction(ID,K/N)",
		"actions=conjunction(4294967296,1/2)":     "id",
		"actions=conjunction(1,1/2),goto_table:3": "cannot be mixed",
		"actions=output:1,conjunction(1,1/2)":     "cannot be mixed",
		"conj_id=1/1,actions=drop":                "cannot be masked",
		"actions=set_field:1->conj_id":            "read-only",
	} {
		if f, err := ParseFlow(in); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, %v; want an error with %q", in, f, err, want)
		}
	}
	if g, err := ParseGroup("group_id=1,type=all,bucket=conjunction(1,1/2)"); err == nil {
		t.Errorf("%s was taken", g)
	}
}

func clauseFlow(actions int) *Builder {
	b := NewFlow(1, 200, 1).Match(IP, IPSrc.Is(1))
	for i := range actions {
		b.Actions(Conjunction{ID: uint32(i + 1), Clause: 1, Clauses: 2})
	}
	return b
}

// The test in e2e/fidelity checks that a real OVS can dump the longest flow that Build accepts.
func TestFlowThatFitsNoDumpIsRefused(t *testing.T) {
	if _, err := clauseFlow(4087).Build(); err != nil {
		t.Error(err)
	}
	_, err := clauseFlow(4088).Build()
	if err == nil || !strings.Contains(err.Error(), "4088 actions") || len(err.Error()) > 2*maxQuotedText {
		t.Errorf("error %v, want a short one that counts the actions", err)
	}
}

func BenchmarkBuildLongClause(b *testing.B) {
	for b.Loop() {
		clauseFlow(4000).Must()
	}
}
