package ovs

import "towtank/datapath/openflow"

// These constants rank the actions that can end an OpenFlow action set, from the lowest rank to the highest. If a set
// has several of these actions, only the one with the highest rank runs. Among actions of equal rank, the last one runs
// (OVS, ofp-actions.c, ACTION_SET_FINAL_PRIORITY).
const (
	finalNone = iota
	finalCT
	finalCTClear
	finalResubmit
	finalOutput
	finalGroup
)

// actionSet returns the actions of a group bucket in the order in which OVS runs them. OVS treats a bucket as an action
// set (OpenFlow 1.5, section 5.6), so the order is:
//
//   - the last pop_vlan, the last push_vlan and the last dec_ttl
//   - all set_field and move actions, in their given order
//   - one final action: group, output, resubmit, ct_clear or ct, in that order of preference
//
// All other actions, such as learn, output:reg and meter, are omitted. Without a final action, the result is nil. The
// result may be the given list itself.
func actionSet(list []openflow.Action) []openflow.Action {
	if isActionSet(list) {
		return list
	}
	var slots [3]openflow.Action
	var sets []openflow.Action
	var final openflow.Action
	rank := finalNone
	setFinal := func(a openflow.Action, r int) {
		if r >= rank {
			final = a
			rank = r
		}
	}
	for _, a := range list {
		switch a := a.(type) {
		case openflow.PopVLANAction:
			slots[0] = a
		case openflow.PushVLANAction:
			slots[1] = a
		case openflow.DecTTLAction:
			slots[2] = a
		case openflow.SetFieldAction, openflow.MoveAction:
			sets = append(sets, a)
		case openflow.CT:
			setFinal(a, finalCT)
		case openflow.CTClearAction:
			setFinal(a, finalCTClear)
		case openflow.ResubmitAction:
			setFinal(a, finalResubmit)
		case openflow.OutputAction:
			setFinal(a, finalOutput)
		case openflow.GroupAction:
			setFinal(a, finalGroup)
		}
	}
	if final == nil {
		return nil
	}
	out := make([]openflow.Action, 0, len(list))
	for _, a := range slots {
		if a != nil {
			out = append(out, a)
		}
	}
	return append(append(out, sets...), final)
}

// isActionSet reports whether the list consists of any number of set_field and move actions, followed by exactly one
// ct, ct_clear, resubmit, output or group action. Such a list needs no reordering to run as an action set.
func isActionSet(list []openflow.Action) bool {
	for i, a := range list {
		switch a.(type) {
		case openflow.SetFieldAction, openflow.MoveAction:
		case openflow.CT, openflow.CTClearAction, openflow.ResubmitAction, openflow.OutputAction, openflow.GroupAction:
			return i == len(list)-1
		default:
			return false
		}
	}
	return false
}
