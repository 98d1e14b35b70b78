package database

import (
	"slices"

	"towtank/datapath"
)

// ovs-vswitchd identifies a port by its name. If it reads the deletion of a port together with a new port of that name,
// it sees no change. On the userspace datapath, the port then stays bound to the former link, and carries nothing.

// transactAfterDeletions is like transact, but never lets ovs-vswitchd miss the deletion of a port.
func (c *Client) transactAfterDeletions(ops []datapath.Op, done func(error)) {
	send := func() {
		deleted := deletedPorts(ops)
		c.countDeletions(deleted, 1)
		c.transact(ops, done)
		if len(deleted) > 0 {
			c.Sync(func(error) { c.countDeletions(deleted, -1) })
		}
	}
	if !c.replacesDeletedPort(ops) {
		send()
		return
	}
	c.Sync(func(err error) {
		if err != nil {
			done(err)
			return
		}
		send()
	})
}

// deletedPorts returns the names of the ports that ops delete.
func deletedPorts(ops []datapath.Op) (names []string) {
	for _, op := range ops {
		if op.Delete() {
			names = append(names, op.Key().Name)
		}
	}
	return names
}

// countDeletions adds change to the number of unapplied deletions of each named port.
func (c *Client) countDeletions(names []string, change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		c.deletions[name] += change
		if c.deletions[name] == 0 {
			delete(c.deletions, name)
		}
	}
}

// replacesDeletedPort reports whether ops create a port whose deletion ovs-vswitchd may not have applied yet.
func (c *Client) replacesDeletedPort(ops []datapath.Op) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(ops, func(op datapath.Op) bool { return !op.Delete() && c.deletions[op.Key().Name] > 0 })
}
