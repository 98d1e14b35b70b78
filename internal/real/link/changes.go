//go:build linux

package link

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// Changes records when the links or routes of nodes change. ovs-vswitchd then empties its copy of the routing table and
// reads it again. A revalidator that runs in between makes the userspace datapath drop tunnel packets for a moment.
type Changes struct {
	mu    sync.Mutex
	times []time.Time
}

// switchDelay is how long after a change ovs-vswitchd may still drop packets, because it may notice the change late.
const switchDelay = 200 * time.Millisecond

// WatchRoutes follows the routes of the calling thread's network namespace until done is closed. Routes also change
// with every address.
func (c *Changes) WatchRoutes(done <-chan struct{}) error {
	updates := make(chan netlink.RouteUpdate, 64)
	if err := netlink.RouteSubscribe(updates, done); err != nil {
		return fmt.Errorf("watching routes: %w", err)
	}
	go record(c, updates)
	return nil
}

// WatchLinks follows the links of the named network namespace until done is closed.
func (c *Changes) WatchLinks(name string, done <-chan struct{}) error {
	namespace, err := netns.GetFromName(name)
	if err != nil {
		return fmt.Errorf("opening the network namespace %s: %w", name, err)
	}
	defer namespace.Close()
	updates := make(chan netlink.LinkUpdate, 64)
	if err := netlink.LinkSubscribeAt(namespace, updates, done); err != nil {
		return fmt.Errorf("watching the links of %s: %w", name, err)
	}
	go record(c, updates)
	return nil
}

func record[T any](c *Changes, updates <-chan T) {
	for range updates {
		c.mu.Lock()
		c.times = append(c.times, time.Now())
		c.mu.Unlock()
	}
}

// Disturbed reports whether a change can have dropped a packet that was under way between two times.
func (c *Changes) Disturbed(from, to time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	first, _ := slices.BinarySearchFunc(c.times, from.Add(-switchDelay), time.Time.Compare)
	return first < len(c.times) && c.times[first].Before(to)
}
