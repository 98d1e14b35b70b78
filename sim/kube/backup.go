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
	version          uint64
	objects          map[Kind]map[string]object
	clusterIPs       map[bool]*addressPool
	nodePorts        *portPool
	explicitEgressIP map[string]bool
	rolloutTemplates map[types.UID]*corev1.PodTemplateSpec
	terminating      map[types.UID]bool
}

// Backup saves all objects for Restore. It replaces an earlier backup.
func (c *Cluster) Backup() {
	b := backup{c.version, map[Kind]map[string]object{}, c.clusterIPs, c.nodePorts, c.explicitEgressIP, c.index.rolloutTemplates,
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
	b.explicitEgressIP, b.rolloutTemplates, b.terminating = maps.Clone(b.explicitEgressIP), maps.Clone(b.rolloutTemplates), maps.Clone(b.terminating)
	return &b
}

func (p addressPool) clone() *addressPool {
	p.used, p.extra = maps.Clone(p.used), slices.Clone(p.extra)
	for i, m := range p.extra {
		p.extra[i] = m.clone()
	}
	return &p
}

// Restore puts the objects and the resource version back to those of the last Backup, as a restore of etcd does.
// Observers see the difference, and all watches list again. Recorded Events stay.
func (c *Cluster) Restore() error {
	if c.backup == nil {
		return errors.New("there is no backup: take one with api-backup")
	}
	defer c.finishWrite()
	b := c.backup.clone()
	c.version = b.version
	c.clusterIPs = b.clusterIPs
	c.nodePorts = b.nodePorts
	c.explicitEgressIP = b.explicitEgressIP
	c.index, c.dirty = newIndex(), newWorkQueue()
	var difference []Event
	for _, info := range kinds {
		t := c.tables[info.kind]
		restored := &table{info: info, objects: b.objects[info.kind], compactedVersion: b.version}
		difference = append(difference, restored.eventsSince(t)...)
		*t = *restored
	}
	for _, info := range kinds {
		t := c.tables[info.kind]
		for _, key := range t.keys() {
			c.updateIndexes(info.kind, Added, key, nil, t.objects[key])
		}
	}
	c.index.rolloutTemplates = b.rolloutTemplates
	c.index.terminating = b.terminating
	for _, e := range difference {
		for _, observe := range c.observers {
			observe(e)
		}
	}
	for _, info := range kinds {
		for _, s := range c.watchers[info.kind] {
			s.relistAfterRestore(info.kind)
		}
	}
	return nil
}

// eventsSince returns the events that lead from another table of the same kind to this one.
func (t *table) eventsSince(old *table) (events []Event) {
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

// relistAfterRestore lists a kind again, unless its watch is closed.
func (s *Stream) relistAfterRestore(k Kind) {
	if s.c.watchFault(s.client, k).closed {
		return
	}
	q := s.queues[k]
	always := q.reportsLists
	q.reportsLists = always || s.reportsRestores
	s.list(k)
	q.reportsLists = always
}
