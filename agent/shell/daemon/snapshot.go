//go:build linux

package daemon

import (
	"encoding/json"
	"errors"
	"net/http"

	"towtank/agent/config"
	"towtank/agent/inspect/snapshot"
	"towtank/datapath"
	"towtank/datapath/ovs"
	"towtank/datapath/ovsdb"
)

// serveSnapshot handles GET /node. It dumps the bridge and the host, and returns them with the loop's tables as a
// snapshot.Node. The dump bypasses the loop, so taking a snapshot never triggers a repair.
func (n *node) serveSnapshot(w http.ResponseWriter, r *http.Request) {
	var taken *snapshot.Node
	done := make(chan error, 1)
	n.q.Post(func() {
		n.sw.DumpAll(func(t ovs.Tables, ports []*ovsdb.Port, switchErr error) {
			n.kernel.Dump(func(onHost []datapath.Object, hostErr error) {
				objects := appendAll(appendAll(appendAll(appendAll(nil, t.Flows), t.Groups), t.Meters), ports)
				taken = snapshot.Of(n.loop.Env().State, append(objects, onHost...))
				if n.loop.Observed() { // so that a dry run of the agent renders the same flows
					taken.Config.FlowLog = config.FlowLogAll
				}
				taken.LocalRoutes = n.localRoutes
				taken.Networks = n.networks
				if facts := n.wireGuard; facts.PublicKey != "" {
					taken.WireGuard = &facts
				}
				for _, err := range t.Strange {
					taken.Unreadable = append(taken.Unreadable, err.Error())
				}
				done <- errors.Join(switchErr, hostErr)
			})
		})
	})
	select {
	case <-r.Context().Done():
	case err := <-done:
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(taken) // fails only if the client is gone
	}
}

func appendAll[T datapath.Object](list []datapath.Object, more []T) []datapath.Object {
	for _, o := range more {
		list = append(list, o)
	}
	return list
}
