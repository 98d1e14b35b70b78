package ovs

import (
	"fmt"
	"strings"

	"towtank/datapath/ovsdb/database"
)

// turnOnOffload sets other_config:hw-offload to true in the database. ovs-vswitchd then starts to offload flows to
// network cards at once. Offload can be turned off again only by restarting ovs-vswitchd.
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

// Offloaded returns a description of the hardware offload status, such as "on, 9 flows". It queries ovs-vswitchd,
// because a port may refuse offload even if hw-offload is enabled and the driver supports it.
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

// parseOffloadStatus converts the output of upcall/show to the text that Offloaded returns. The output has a count of
// offloaded flows only if some port's device supports offload.
func parseOffloadStatus(text string) string {
	for line := range strings.Lines(text) {
		if what, n, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(what) == "offloaded flows" {
			return "on, " + strings.TrimSpace(n) + " flows"
		}
	}
	return "off: no port has a device that takes flows"
}
