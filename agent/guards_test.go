package agent

import (
	"testing"

	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// When Open vSwitch rejects one flow of a bundle, the agent resends the rest. The resent bundle must contain no policy
// flow and no new sandbox flow. Scenarios cannot test this, because the simulator's fault rejects a whole bundle.
func TestOneRefusedFlowHoldsAllPolicies(t *testing.T) {
	const sandbox, rule = "sandbox/c/eth0", "policyrule/NetworkPolicy/default/db/ingress[0]"
	flow := openflow.NewFlow(1, 1, 1).Must()
	for refused, held := range map[string]bool{rule: true, sandbox: true, "svcport/default/web:tcp/v4": false} {
		store := datapath.NewStore()
		store.Set(sandbox, datapath.Precedence{}, []datapath.Object{flow})
		ops := store.Pending(nil)
		store.Answered(ops, datapath.AllResults(1, datapath.Done, nil))
		store.Remove(sandbox) // its Pod must stay isolated until the flow is deleted
		env := &concern.Env{State: state.New(&config.Config{}), Store: store}
		l := &Loop{env: env, quarantined: map[string]*quarantine{refused: {}},
			guards: guards{queues: []*queue{{Kind: unit.PolicyRule.Kind}}}}
		for _, c := range []struct {
			op   datapath.Op
			want bool
		}{
			{datapath.Op{New: flow, Units: []string{"policyaddress/10.10.2.2/32"}}, held},
			{datapath.Op{Old: flow, Units: []string{"podpolicy/default/db"}}, held},
			{datapath.Op{New: flow, Units: []string{"sandbox/d/eth0"}}, held},
			{datapath.Op{Old: flow, Units: []string{"sandbox/d/eth0"}}, false},
			{datapath.Op{New: flow, Units: []string{"node/n2"}}, false},
		} {
			if got := l.heldByGuards()(c.op); got != c.want {
				t.Errorf("while %s is refused, %s of %s waits: %t", refused, c.op, c.op.Units, got)
			}
		}
	}
}
