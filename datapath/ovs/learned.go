package ovs

import (
	"fmt"

	"towtank/datapath/ovsdb/database"
)

// evictionGroupFields are the fields by which learned flows belong together: address and port, of each family and protocol. Those
// that a flow lacks count as equal.
var evictionGroupFields = []any{"set", []any{
	"NXM_OF_IP_DST[]", "NXM_NX_IPV6_DST[]", "NXM_OF_TCP_DST[]", "NXM_OF_UDP_DST[]", "OXM_OF_SCTP_DST[]",
}}

// limitLearned has each table of learned flows hold at most so many (ovs-vswitchd.conf.db, Flow_Table). In a full table
// a new flow takes the place of another: of the address and port that has most, the one that ends first. So a flood to
// one Service takes nothing from the others.
//
// The limit that learn has itself (limit=N) would cost more and do less: Open vSwitch counts the flows anew for each
// that it learns, 2 ms with 14,000, and once there are N it remembers no new client.
func limitLearned(db *database.Client, bridge string, tables []uint8, limit int) error {
	var ops []any
	for _, t := range tables {
		if limit == 0 {
			ops = append(ops, map[string]any{"op": "mutate", "table": "Bridge",
				"where": []any{[]any{"name", "==", bridge}}, "mutations": []any{[]any{"flow_tables", "delete", []any{"set", []any{t}}}}})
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
