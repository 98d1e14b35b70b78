package apiserver

import "time"

// SetReachable simulates or ends a network partition between a client and the server. While the client is unreachable,
// requests for single objects are aborted without a response, and new lists and watches wait. Open watches deliver
// nothing, and continue from the same position afterwards, unless the partition outlasts Config.PartitionTimeout.
func (s *Server) SetReachable(client string, reachable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	begins := !reachable && !c.unreachable
	c.unreachable = !reachable
	if begins && s.cfg.PartitionTimeout > 0 {
		c.timesOutAt = time.Now().Add(s.cfg.PartitionTimeout)
		time.AfterFunc(s.cfg.PartitionTimeout, func() {
			if s.hasTimedOut(c) {
				s.Disconnect(client)
			}
		})
	}
	s.wakeWaiters()
}

// hasTimedOut reports whether a client has been unreachable for Config.PartitionTimeout.
func (s *Server) hasTimedOut(c *client) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.unreachable && !c.timesOutAt.IsZero() && !time.Now().Before(c.timesOutAt)
}

// Reachable reports whether a client can reach the server. See SetReachable.
func (s *Server) Reachable(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.client(client).unreachable
}
