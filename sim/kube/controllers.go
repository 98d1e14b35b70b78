package kube

import (
	"maps"
	"slices"
	"strings"
)

// maxRounds limits how many rounds runControllers runs before it panics. In each round, every controller runs once.
// About three rounds are normal: workloads create Pods, Pods get nodes, and Services get endpoints.
const maxRounds = 100

// runControllers runs the controllers repeatedly until their work queues are empty.
func (c *Cluster) runControllers() {
	for range maxRounds {
		if !c.runControllersOnce() {
			return
		}
	}
	panic("sim/kube: the controllers do not come to rest: a bug of theirs")
}

// runControllersOnce runs every controller once, and reports whether any of them had work. The order of the controllers
// and of their keys is fixed, so the result is deterministic.
func (c *Cluster) runControllersOnce() (worked bool) {
	if c.following != nil {
		c.dropExternalWork()
	}
	d := &c.dirty
	worked = c.finishNamespaces()
	for _, k := range drainObjectKeys(&d.orphans) {
		worked = true
		if o, ok := c.tables[k.kind].objects[k.key]; ok {
			c.removeGracefully(c.tables[k.kind], o)
		}
	}
	for _, k := range drainObjectKeys(&d.workloads) {
		worked = true
		c.syncWorkload(k)
	}
	if d.schedule {
		worked = true
		d.schedule = false
		c.schedulePods()
	}
	if len(d.services) > 0 && !c.postponeSlices() {
		worked = true
		c.syncServices()
	}
	for _, key := range drainSet(&d.endpoints) {
		worked = true
		c.syncMirror(key)
	}
	return worked
}

func (c *Cluster) syncServices() {
	for _, key := range drainSet(&c.dirty.services) {
		c.syncEndpointSlices(key)
	}
}

// postponeSlices asks the callback Config.PostponeSlices whether the pending EndpointSlice updates should wait, and
// returns the answer. It passes the callback a function that performs the updates later. If the callback is not set,
// the result is false.
func (c *Cluster) postponeSlices() bool {
	return c.cfg.PostponeSlices != nil && c.cfg.PostponeSlices(func() {
		c.syncServices()
		c.finishWrite()
	})
}

func drainSet(s *set) []string {
	if len(*s) == 0 {
		return nil
	}
	keys := s.sorted()
	clear(*s)
	return keys
}

func drainObjectKeys(m *map[objectKey]struct{}) []objectKey {
	if len(*m) == 0 {
		return nil
	}
	keys := slices.SortedFunc(maps.Keys(*m), compareObjectKeys)
	clear(*m)
	return keys
}

func compareObjectKeys(a, b objectKey) int {
	if c := strings.Compare(string(a.kind), string(b.kind)); c != 0 {
		return c
	}
	return compareKeys(a.key, b.key)
}
