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

// Changes records the times at which the links or routes of nodes change, so that tests can explain packet drops. After
// such a change, ovs-vswitchd clears and reloads its copy of the routing table. If it revalidates its cached flows
// while that table is incomplete, the userspace datapath briefly drops tunnel packets.
type Changes struct {
	mu    sync.Mutex
	times []time.Time
}

// switchDelay is how long after a change ovs-vswitchd may still drop packets, because it may notice the change late.
const switchDelay = 200 * time.Millisecond

// WatchRoutes records route changes in the calling thread's network namespace until done is closed. This covers address
// changes too, because they change routes.
func (c *Changes) WatchRoutes(done <-chan struct{}) error {
	updates := make(chan netlink.RouteUpdate, 64)
	if err := netlink.RouteSubscribe(updates, done); err != nil {
		return fmt.Errorf("watching routes: %w", err)
	}
	go record(c, updates)
	return nil
}

// WatchLinks records link changes in the named network namespace until done is closed.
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

// MayHaveDropped reports whether a recorded link or route change may have made Open vSwitch drop a packet that was in
// flight between the times start and end. Changes up to switchDelay before the start also count.
func (c *Changes) MayHaveDropped(start, end time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	first, _ := slices.BinarySearchFunc(c.times, start.Add(-switchDelay), time.Time.Compare)
	return first < len(c.times) && c.times[first].Before(end)
}
