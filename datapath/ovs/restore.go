package ovs

import (
	"slices"

	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb/database"
)

func hasOurFlows(t Tables) bool {
	return slices.ContainsFunc(t.Flows, func(f *openflow.Flow) bool { return openflow.OurCookie(f.Cookie()) })
}

// endRestore clears other_config:flow-restore-wait in the database, and then calls onDone. For each database
// connection, only the first call writes; later calls run onDone at once.
//
// While flow-restore-wait is set, a newly started ovs-vswitchd keeps the kernel's cached flows and forwards no other
// traffic. deploy/towtank-ovs and Antrea's container set flow-restore-wait before each start.
//
// If the write fails, endRestore closes the database connection. The agent is then not ready, and tries again after it
// has reconnected.
func (s *Switch) endRestore(db *database.Client, onDone func()) {
	s.mu.Lock()
	done := s.restored == db
	s.restored = db
	s.mu.Unlock()
	if done {
		onDone()
		return
	}
	go func() {
		defer onDone()
		err := db.Transact(map[string]any{"op": "mutate", "table": "Open_vSwitch", "where": []any{},
			"mutations": []any{[]any{"other_config", "delete", []any{"set", []any{"flow-restore-wait"}}}}})
		if err != nil {
			db.Close()
		}
	}()
}
