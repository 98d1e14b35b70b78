// Package kube simulates a Kubernetes control plane. It has an API server with defaulting, validation, allocation,
// resource versions and conflicts, the controllers that create Pods and EndpointSlices, and watches that can be
// delayed or broken. It is deterministic: it has no goroutines, clock or randomness, so the same calls produce the same
// objects, names and versions. Start reading at Cluster, and then store.go.
//
//	     Apply, Patch, Delete, Create, Update, UpdateStatus        client-go (package clients)
//	                            │                                         │
//	decode.go → defaults, validation (service.go, egress.go, …) → store.go: objects by kind and key
//	                                                                │            │
//	                       index.go: labels, nodes, owners ← ───────┘            └──→ stream.go: one queue
//	                                  │ dirty                                        for each client and kind
//	             controllers: workload.go, scheduler.go, slices.go, mirror.go
//
// Every call that writes, except Put, runs the controllers to completion before it returns, unless
// Config.PostponeSlices defers EndpointSlice updates. Stored objects are shared by all readers and must not be
// modified. A Cluster is not safe for concurrent use.
package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
)

// Config configures a Cluster.
type Config struct {
	// Now returns the current time. It is required.
	Now func() time.Time
	// IPv4 and IPv6 enable the IP families of the cluster. At least one must be set. With both, IPv4 is primary.
	IPv4, IPv6 bool
	// ServiceCIDRs are the networks that cluster IPs are allocated from, at most one per family. The default is
	// 10.96.0.0/16 and fd00:96::/112.
	ServiceCIDRs []netip.Prefix
	// NodePorts are the first and the last port of the node port range. The default is 30000 to 32767.
	NodePorts [2]uint16
	// Wake, if set, is called when an event was queued on a stream.
	Wake func()
	// PostponeSlices, if set, is called when the EndpointSlices of some Services are out of date. If it returns true,
	// the update is postponed until the function sync is called, or until a later call of PostponeSlices returns false.
	PostponeSlices func(sync func()) bool
}

// Cluster is a simulated Kubernetes API server together with its controllers.
type Cluster struct {
	// customResources has the JSON of each custom resource, by customResource.key.
	customResources map[string]string

	cfg    Config
	tables map[Kind]*table

	version uint64 // resource version of the last write
	lastUID uint64

	clusterIPs map[bool]*addressPool // keyed by whether the family is IPv6
	nodePorts  *portPool
	// explicitEgressIP is true, by name, for each Egress whose last applied manifest had the field egressIP or
	// egressIPs, even if it was empty. As with kubectl, the next manifest then replaces or removes that field.
	explicitEgressIP map[string]bool

	index    index
	dirty    workQueue
	watchers map[Kind][]*Stream
	// observers see every write.
	observers   []func(Event)
	watchFaults map[string]map[Kind]*watchFault // by client name, then kind
	events      []RecordedEvent
	// eventIndex holds the position of each Event in events.
	eventIndex map[recordedKey]int
	following  *Following // nil unless the Cluster mirrors a real cluster
	backup     *backup    // see Backup
	// respectsSpread is set by RespectSpread.
	respectsSpread bool
	needsWake      bool // a stream has a new event since the last call of Config.Wake
	// imitatesWebhooks is set during ApplyWithWebhooks.
	imitatesWebhooks bool
}

// New returns a cluster that contains only the Namespaces default and kube-system.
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
		// If the range includes port 30000, start automatic allocation there. The allocated ports then match those of a
		// default cluster, and avoid the ports that the nodes themselves use.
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

// Version returns the resource version of the last write. All kinds share one version counter.
func (c *Cluster) Version() uint64 { return c.version }

// AddObserver registers the function f to be called for every write of an object, in order. The call happens before any
// watch delivers the write. The function f must not call methods of the Cluster.
func (c *Cluster) AddObserver(f func(Event)) { c.observers = append(c.observers, f) }

// DeletedSince returns, in order, the deletions of objects of a kind that happened after the given resource version.
// The boolean result is false if the history of deletions does not reach back to that version. A watch that starts at
// that version has then expired.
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

// Get returns a stored object, which the caller must not modify. If there is no such object, it returns a NotFound
// StatusError.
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

// List returns all objects of a kind, sorted by namespace and name. The caller must not modify them.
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

// finishWrite runs the controllers, and then calls Config.Wake if a watch has new events. Exported methods that write
// objects must call finishWrite before they return. Only Put does not, and relies on its caller to call Sync.
func (c *Cluster) finishWrite() {
	c.runControllers()
	if c.needsWake && c.cfg.Wake != nil {
		c.needsWake = false
		c.cfg.Wake()
	}
}
