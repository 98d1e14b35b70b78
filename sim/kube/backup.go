package kube

import (
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// backup is the data of a Cluster at one moment. Stored objects never change, so it shares them.
type backup struct {
	version     uint64
	objects     map[Kind]map[string]object
	clusterIPs  map[bool]*addressPool
	nodePorts   *portPool
	givenIP     map[string]bool
	rolledOut   map[types.UID]*corev1.PodTemplateSpec
	terminating map[types.UID]bool
}

// Backup saves all objects for Restore. It replaces an earlier backup.
func (c *Cluster) Backup() {
	b := backup{c.version, map[Kind]map[string]object{}, c.clusterIPs, c.nodePorts, c.givenIP, c.index.rolledOut,
		c.index.terminating}
	for _, info := range kinds {
		b.objects[info.kind] = c.tables[info.kind].objects
	}
	c.backup = b.clone()
}

func (b backup) clone() *backup {
	b.objects, b.clusterIPs = maps.Clone(b.objects), maps.Clone(b.clusterIPs)
	for _, info := range kinds {
		b.objects[info.kind] = maps.Clone(b.objects[info.kind])
	}
	for _, v6 := range []bool{false, true} {
		if pool := b.clusterIPs[v6]; pool != nil {
			b.clusterIPs[v6] = pool.clone()
		}
	}
	ports := *b.nodePorts
	ports.used = maps.Clone(ports.used)
	b.nodePorts = &ports
	b.givenIP, b.rolledOut, b.terminating = maps.Clone(b.givenIP), maps.Clone(b.rolledOut), maps.Clone(b.terminating)
	return &b
}

func (p addressPool) clone() *addressPool {
	p.used, p.more = maps.Clone(p.used), slices.Clone(p.more)
	for i, m := range p.more {
		p.more[i] = m.clone()
	}
	return &p
}

// Restore puts the objects and the resource version back to those of the last Backup, as a restore of etcd does.
// Observers see the difference, and all watches list again. Recorded Events stay.
func (c *Cluster) Restore() error {
	if c.backup == nil {
		return errors.New("there is no backup: take one with api-backup")
	}
	defer c.done()
	b := c.backup.clone()
	c.version = b.version
	c.clusterIPs = b.clusterIPs
	c.nodePorts = b.nodePorts
	c.givenIP = b.givenIP
	c.index, c.dirty = newIndex(), newDirty()
	var difference []Event
	for _, info := range kinds {
		t := c.tables[info.kind]
		restored := &table{info: info, objects: b.objects[info.kind], forgotten: b.version}
		difference = append(difference, restored.since(t)...)
		*t = *restored
	}
	for _, info := range kinds {
		t := c.tables[info.kind]
		for _, key := range t.keys() {
			c.indexed(info.kind, Added, key, nil, t.objects[key])
		}
	}
	c.index.rolledOut = b.rolledOut
	c.index.terminating = b.terminating
	for _, e := range difference {
		for _, observe := range c.observers {
			observe(e)
		}
	}
	for _, info := range kinds {
		for _, s := range c.watchers[info.kind] {
			s.restored(info.kind)
		}
	}
	return nil
}

// since returns the events that lead from another table of the same kind to this one.
func (t *table) since(old *table) (events []Event) {
	for _, key := range old.keys() {
		if o := t.objects[key]; o == nil || o.GetUID() != old.objects[key].GetUID() {
			events = append(events, Event{Type: Deleted, Kind: t.info.kind, Key: key, Object: old.objects[key]})
		}
	}
	for _, key := range t.keys() {
		e := Event{Type: Modified, Kind: t.info.kind, Key: key, Object: t.objects[key]}
		if was := old.objects[key]; was == nil || was.GetUID() != t.objects[key].GetUID() {
			e.Type = Added
		} else if was == t.objects[key] {
			continue
		}
		events = append(events, e)
	}
	return events
}

// ReportRestores has the list that follows a Restore end with a Listed event, for every kind.
func (s *Stream) ReportRestores() { s.reportsRestores = true }

// restored lists a kind again, unless its watch is closed.
func (s *Stream) restored(k Kind) {
	if s.c.gate(s.client, k).closed {
		return
	}
	q := s.queues[k]
	always := q.reportsLists
	q.reportsLists = always || s.reportsRestores
	s.list(k)
	q.reportsLists = always
}
