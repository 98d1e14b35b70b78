package ovs

import (
	"fmt"
	"strings"

	"towtank/datapath/ovsdb/database"
)

// turnOnOffload writes other_config:hw-offload, if it has another value. ovs-vswitchd begins to give flows to cards at once;
// it would end that only with a restart.
func turnOnOffload(db *database.Client) error {
	const key = "hw-offload"
	err := db.Transact(map[string]any{"op": "mutate", "table": "Open_vSwitch", "where": []any{}, "mutations": []any{
		[]any{"other_config", "delete", []any{"set", []any{key}}},
		[]any{"other_config", "insert", []any{"map", []any{[]any{key, "true"}}}},
	}})
	if err != nil {
		return fmt.Errorf("other_config:%s: %w", key, err)
	}
	return nil
}

// Offloaded says whether network cards take flows: what a setting and a driver promise, a port may still refuse.
func (s *Switch) Offloaded() string {
	_, _, ctl, err := s.conns()
	if err != nil {
		return "not known: " + err.Error()
	}
	text, err := ctl.Call("upcall/show")
	if err != nil {
		return "not known: " + err.Error()
	}
	return parseOffloadStatus(text)
}

// parseOffloadStatus reads the answer to upcall/show, which has a count only if the device of some port takes flows.
func parseOffloadStatus(text string) string {
	for line := range strings.Lines(text) {
		if what, n, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(what) == "offloaded flows" {
			return "on, " + strings.TrimSpace(n) + " flows"
		}
	}
	return "off: no port has a device that takes flows"
}
