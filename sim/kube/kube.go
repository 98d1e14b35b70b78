// Package kube is the simulated Kubernetes: an API server with defaulting, validation, allocation, resource versions
// and conflicts; the controllers that turn Services and workloads into EndpointSlices and Pods; and watches that a
// fault can hold, close and list anew. It has no goroutine, no clock of its own and no randomness: the same calls give
// the same objects, names and versions.
//
//	     Apply, Patch, Delete, Create, Update, UpdateStatus        client-go (package clients)
//	                            │                                         │
//	decode.go → defaults, validation (service.go, egress.go, …) → store.go: objects by kind and key
//	                                                                │            │
//	                       index.go: labels, nodes, owners ← ───────┘            └──→ stream.go: one queue
//	                                  │ dirty                                        for each client and kind
//	             controllers: workload.go, scheduler.go, slices.go, mirror.go
//
// Every call that writes runs the controllers until they have nothing left to do, and only then returns; only
// Config.PostponeSlices changes that. Stored objects are shared by all readers: nobody may change them. A Cluster is
// for one goroutine.
package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
)

// Config is the world around the cluster.
type Config struct {
	// Now is the world's clock.
	Now func() time.Time
	// IPv4 and IPv6 are the families of the cluster, at least one. With both, IPv4 is the primary one.
	IPv4, IPv6 bool
	// ServiceCIDRs are the networks of cluster IPs, at most one of each family; empty: 10.96.0.0/16
	// and fd00:96::/112.
	ServiceCIDRs []netip.Prefix
	// NodePorts are the first and the last node port that a Service may ask for; zero: 30000 to 32767.
	NodePorts [2]uint16
	// Wake, if set, is called when an event was queued on a stream.
	Wake func()
	// PostponeSlices, if set, is called when Services need new EndpointSlices. If it returns true, they wait until it
	// calls sync, or until it returns false.
	PostponeSlices func(sync func()) bool
}

// Cluster is the API server and its controllers.
type Cluster struct {
	cfg    Config
	tables map[Kind]*table

	version uint64 // resource version of the last write
	lastUID uint64

	clusterIPs map[bool]*addressPool // by IPv6
	nodePorts  *portPool
	// explicitEgressIP has the Egresses whose egressIP the last manifest applied gave: it came from a user, not from a pool.
	explicitEgressIP map[string]bool

	index    index
	dirty    workQueue
	watchers map[Kind][]*Stream
	// observers see every write.
	observers   []func(Event)
	watchFaults map[string]map[Kind]*watchFault // by client
	events      []RecordedEvent
	eventIndex  map[recordedKey]int
	following   *Following // nil unless it is the copy of a real cluster
	backup      *backup    // see Backup
	// respectsSpread is set by RespectSpread.
	respectsSpread bool
	needsWake      bool // a stream has a new event since the last Wake
}

// New returns a cluster that has the Namespaces default and kube-system and nothing else.
func New(cfg Config) (*Cluster, error) {
	if !cfg.IPv4 && !cfg.IPv6 {
		return nil, fmt.Errorf("cluster: neither IPv4 nor IPv6")
	}
	if cfg.Now == nil {
		return nil, fmt.Errorf("cluster: no clock")
	}
	if len(cfg.ServiceCIDRs) == 0 {
		cfg.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd00:96::/112")}
	}
	c := &Cluster{
		cfg: cfg, tables: make(map[Kind]*table), clusterIPs: make(map[bool]*addressPool),
		nodePorts: newPortPool(30000, 32767), explicitEgressIP: make(map[string]bool),
		index: newIndex(), dirty: newWorkQueue(), watchers: make(map[Kind][]*Stream),
		watchFaults: make(map[string]map[Kind]*watchFault), eventIndex: make(map[recordedKey]int),
	}
	if r := cfg.NodePorts; r != [2]uint16{} {
		first := c.nodePorts.from
		// Ports that nobody asks for are the same as in other clusters, and none of those that nodes use themselves.
		c.nodePorts = newPortPool(int32(r[0]), int32(r[1]))
		if c.nodePorts.contains(first) {
			c.nodePorts.last = first - 1
		}
	}
	for _, k := range kinds {
		c.tables[k.kind] = &table{info: k, objects: make(map[string]object)}
	}
	for _, v6 := range []bool{false, true} {
		if (v6 && !cfg.IPv6) || (!v6 && !cfg.IPv4) {
			continue
		}
		i := slices.IndexFunc(cfg.ServiceCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() == v6 })
		if i < 0 {
			return nil, fmt.Errorf("cluster: no Service network of family %s in %v", familyName(v6), cfg.ServiceCIDRs)
		}
		pool, err := newAddressPool(cfg.ServiceCIDRs[i])
		if err != nil {
			return nil, err
		}
		c.clusterIPs[v6] = pool
	}
	for _, ns := range []string{"default", "kube-system"} {
		if err := c.CreateNamespace(ns, nil); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func familyName(v6 bool) string {
	if v6 {
		return "IPv6"
	}
	return "IPv4"
}

// Version returns the resource version of the last write; versions ascend over all kinds.
func (c *Cluster) Version() uint64 { return c.version }

// AddObserver has f called for every write, in order, before any stream delivers it. f must not call
// the Cluster.
func (c *Cluster) AddObserver(f func(Event)) { c.observers = append(c.observers, f) }

// DeletedSince returns the deletions of a kind after a resource version, in order. If the cluster has forgotten some of
// them, complete is false, and a watch from this version has expired.
func (c *Cluster) DeletedSince(kind Kind, version uint64) (deleted []Event, complete bool) {
	t, err := c.table(kind)
	if err != nil {
		return nil, true
	}
	for _, d := range t.deleted {
		if d.version > version {
			deleted = append(deleted, Event{Type: Deleted, Kind: kind, Key: t.key(d.object), Object: d.object})
		}
	}
	return deleted, version >= t.compactedVersion
}

// Get returns an object, which must not be changed. The error is a NotFound StatusError.
func (c *Cluster) Get(kind Kind, namespace, name string) (runtime.Object, error) {
	t, err := c.table(kind)
	if err != nil {
		return nil, err
	}
	o, ok := t.objects[keyOf(t.info, namespace, name)]
	if !ok {
		return nil, t.info.notFound(name)
	}
	return o, nil
}

// List returns the objects of a kind sorted by namespace and name; they must not be changed.
func (c *Cluster) List(kind Kind) []runtime.Object {
	t, err := c.table(kind)
	if err != nil {
		return nil
	}
	out := make([]runtime.Object, 0, len(t.objects))
	for _, k := range t.keys() {
		out = append(out, t.objects[k])
	}
	return out
}

// finishWrite ends every call that writes: it runs the controllers, and wakes whoever delivers the streams.
func (c *Cluster) finishWrite() {
	c.runControllers()
	if c.needsWake && c.cfg.Wake != nil {
		c.needsWake = false
		c.cfg.Wake()
	}
}
