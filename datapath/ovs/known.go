package ovs

import (
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// reuseKnown replaces the flows and groups in one batch of replies with the caller's own objects, where these are equal
// (see Config.Known). A dump of a large switch then never holds a second copy of everything. The comparison runs in the
// caller's loop, and reuseKnown waits for it unless the channel lost is closed first.
func (s *Switch) reuseKnown(replies []openflow.Message, lost <-chan struct{}) error {
	if s.cfg.Known == nil {
		return nil
	}
	compared := make(chan struct{})
	s.cfg.Post(func() {
		defer close(compared)
		for _, m := range replies {
			reuseKnownIn(m, s.cfg.Known)
		}
	})
	select {
	case <-compared:
		return nil
	case <-lost:
		return errLost
	}
}

func reuseKnownIn(reply openflow.Message, known func(datapath.Key) datapath.Object) {
	switch m := reply.(type) {
	case openflow.FlowStats:
		for i, f := range m.Flows {
			if f.Err == nil {
				m.Flows[i].Flow = knownOr(f.Flow, known)
			}
		}
	case openflow.GroupDesc:
		for i, g := range m.Groups {
			if g.Err == nil {
				m.Groups[i].Group = knownOr(g.Group, known)
			}
		}
	}
}

// knownOr returns the known object with the key of dumped if the two are equal, and dumped otherwise.
func knownOr[T datapath.Object](dumped T, known func(datapath.Key) datapath.Object) T {
	if same, ok := known(dumped.Key()).(T); ok && same.String() == dumped.String() {
		return same
	}
	return dumped
}
