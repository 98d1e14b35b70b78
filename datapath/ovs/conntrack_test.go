package ovs_test

import (
	"context"
	"encoding/json"
	"net"
	"path/filepath"
	"testing"

	"towtank/datapath"
	"towtank/datapath/ovs"
)

// An entry that cannot be parsed is skipped and reported once. The other entries are returned.
func TestConntrackEntryThatCannotBeRead(t *testing.T) {
	l := start(t)
	l.cfg.Control = filepath.Join(l.server.Dir(), "control")
	var strange []error
	l.cfg.Strange = func(err error) { strange = append(strange, err) }
	serveUnix(t, l.cfg.Control, func(c net.Conn) {
		d := json.NewDecoder(c)
		e := json.NewEncoder(c)
		for {
			var req struct {
				ID     json.RawMessage
				Method string
			}
			if d.Decode(&req) != nil {
				return
			}
			if req.Method == "version" {
				const version = "ovs-vswitchd (Open vSwitch) 3.1.0\n"
				_ = e.Encode(map[string]any{"id": req.ID, "error": nil, "result": version})
				continue
			}
			_ = e.Encode(map[string]any{"id": req.ID, "error": nil, "result": `
carrier-pigeon,orig=(src=10.0.0.2,dst=10.0.0.1),reply=(src=10.0.0.1,dst=10.0.0.2),zone=5
udp,orig=(src=10.0.0.2,dst=10.0.0.1,sport=8,dport=53),reply=(src=10.0.0.9,dst=10.0.0.2,sport=5353,dport=8),zone=5,mark=16
`})
		}
	})
	s, err := ovs.Connect(context.Background(), l.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 3 {
		var entries []datapath.ConntrackEntry
		done := false
		s.DumpConntrack([]uint16{5}, func(e []datapath.ConntrackEntry, err error) {
			if err != nil {
				t.Error(err)
			}
			entries = e
			done = true
		})
		l.until("conntrack", func() bool { return done })
		if len(entries) != 1 || entries[0].Proto != 17 {
			t.Errorf("entries %+v", entries)
		}
	}
	if len(strange) != 1 {
		t.Errorf("told of: %v", strange)
	}
}
