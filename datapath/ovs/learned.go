package ovs

import (
	"fmt"

	"towtank/datapath/ovsdb/database"
)

// evictionGroupFields are the match fields by which OVS groups learned flows when it must evict one. They are the
// destination address and port, for each IP family and protocol. Flows that do not match on a field count as equal in
// that field.
var evictionGroupFields = []any{"set", []any{
	"NXM_OF_IP_DST[]", "NXM_NX_IPV6_DST[]", "NXM_OF_TCP_DST[]", "NXM_OF_UDP_DST[]", "OXM_OF_SCTP_DST[]",
}}

// limitLearned sets the maximum number of flows in each of the given OpenFlow tables, which hold learned flows. A limit
// of 0 removes the maximum. See Flow_Table in ovs-vswitchd.conf.db.
//
// When a table is full, OVS picks the destination with the most flows, and evicts that destination's flow that expires
// first. So a flood to one Service does not evict the flows of other Services.
//
// The learn action's own limit=N would be slower and worse. With it, Open vSwitch recounts the flows each time it
// learns one, which takes 2 ms with 14,000 flows. It also stops learning new clients at N flows.
func limitLearned(db *database.Client, bridge string, tables []uint8, limit int) error {
	var ops []any
	for _, t := range tables {
		if limit == 0 {
			ops = append(ops, map[string]any{"op": "mutate", "table": "Bridge",
				"where":     []any{[]any{"name", "==", bridge}},
				"mutations": []any{[]any{"flow_tables", "delete", []any{"set", []any{t}}}}})
			continue
		}
		name := fmt.Sprintf("table%d", t)
		ops = append(ops,
			map[string]any{"op": "insert", "table": "Flow_Table", "uuid-name": name,
				"row": map[string]any{"flow_limit": limit, "overflow_policy": "evict", "groups": evictionGroupFields}},
			map[string]any{"op": "mutate", "table": "Bridge", "where": []any{[]any{"name", "==", bridge}},
				"mutations": []any{
					[]any{"flow_tables", "delete", []any{"set", []any{t}}},
					[]any{"flow_tables", "insert", []any{"map", []any{[]any{t, []any{"named-uuid", name}}}}},
				}})
	}
	if err := db.Transact(ops...); err != nil {
		return fmt.Errorf("limit of learned flows: %w", err)
	}
	return nil
}
