//go:build linux

package netns

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/e2e/space"
)

// routeChanges records when the routes of nodes change, as they also do with every address. ovs-vswitchd then empties
// its copy of the routing table and reads it again. A revalidator that runs in between makes the userspace datapath
// drop tunnel packets for a moment.
type routeChanges struct {
	mu    sync.Mutex
	times []time.Time
}

// routesLater is how long after a change of routes ovs-vswitchd may still drop packets: it may hear of it later.
const routesLater = 200 * time.Millisecond

// watch follows the routes of a node until its namespace goes.
func (r *routeChanges) watch(s *space.Space) error {
	updates := make(chan netlink.RouteUpdate, 64)
	if err := s.Do(func() error { return netlink.RouteSubscribe(updates, s.Done()) }); err != nil {
		return fmt.Errorf("routes of %s: %w", s.Name, err)
	}
	go func() {
		for range updates {
			r.mu.Lock()
			r.times = append(r.times, time.Now())
			r.mu.Unlock()
		}
	}()
	return nil
}

// disturbed reports whether a change of routes can have dropped a packet that was under way between two times.
func (r *routeChanges) disturbed(from, to time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, _ := slices.BinarySearchFunc(r.times, from.Add(-routesLater), time.Time.Compare)
	return first < len(r.times) && r.times[first].Before(to)
}
