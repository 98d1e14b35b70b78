package kube

import (
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// backup is a snapshot of the data of a Cluster. It shares the stored objects, which are immutable.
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
	b := backup{
		version:          c.version,
		objects:          map[Kind]map[string]object{},
		clusterIPs:       c.clusterIPs,
		nodePorts:        c.nodePorts,
		explicitEgressIP: c.explicitEgressIP,
		rolloutTemplates: c.index.rolloutTemplates,
		terminating:      c.index.terminating,
	}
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
	b.explicitEgressIP = maps.Clone(b.explicitEgressIP)
	b.rolloutTemplates = maps.Clone(b.rolloutTemplates)
	b.terminating = maps.Clone(b.terminating)
	return &b
}

func (p addressPool) clone() *addressPool {
	p.used, p.extra = maps.Clone(p.used), slices.Clone(p.extra)
	for i, m := range p.extra {
		p.extra[i] = m.clone()
	}
	return &p
}

// Restore resets the objects and the resource version to the last Backup, like a restore of etcd. Observers receive the
// difference as events, and all open watches relist. Recorded Events are kept.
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

// eventsSince returns the watch events that turn the contents of table old into the contents of table t. Both tables
// must hold the same kind.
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

// ReportRestores makes the stream send a Listed event at the end of each relist that Cluster.Restore causes. This
// applies to every watched kind.
func (s *Stream) ReportRestores() { s.reportsRestores = true }

// relistAfterRestore lists the objects of kind k again after Cluster.Restore. It does nothing if the watch of that kind
// is closed. The list ends with a Listed event if the client has called ReportLists or ReportRestores.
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
