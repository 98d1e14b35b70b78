package node

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// The durations used at the end of a scenario. endAdvance is the time that gossip needs to converge with the default
// settings. endSettleTimeout limits the wait for the cluster to settle.
const (
	endAdvance       = 90 * time.Second
	endSettleTimeout = 30 * time.Second
)

// EndFaults clears all faults that the scenario has injected, and advances the clock until the nodes have recovered and
// gossip has converged.
func (c *Checker) EndFaults() error {
	if err := c.world.EndFaults(); err != nil {
		return err
	}
	if err := c.world.Advance(endAdvance); err != nil {
		return err
	}
	if slices.ContainsFunc(c.world.Nodes(), func(n *sim.Node) bool { return n.Unquiet() != "" }) {
		// Manual changes are repaired only by the next audit.
		if err := c.world.Advance(c.world.Options().AuditEvery); err != nil {
			return err
		}
		c.checkAudited()
	}
	if slices.ContainsFunc(c.world.Nodes(), func(n *sim.Node) bool { return n.Netns().WireGuard().PublicKey != "" }) {
		// A link that is no longer wanted stays until its sessions have expired.
		if err := c.world.Advance(datapath.SessionLife); err != nil {
			return err
		}
	}
	return nil
}

// checkAudited reports each node that still waits for an audit, although its faults have ended and one is overdue. No
// other rule judges such a node.
func (c *Checker) checkAudited() {
	for _, n := range c.world.Nodes() {
		if n.AgentRuns() && n.HasFault() {
			failure := invariant.Failf(n.Name(), "the node has not recovered after the last fault: %s", n.Unquiet())
			c.judge.Record(desiredRule, invariant.Decide(failure))
		}
	}
}

// Settle waits up to endSettleTimeout for the simulated cluster to finish its pending work at the end of a scenario.
func (c *Checker) Settle() error { return c.world.Settle(endSettleTimeout) }

// CheckEmpty checks that nothing is left on the nodes after the scenario's Kubernetes objects were deleted. It compares
// each node with its counterpart in a new simulated cluster without workloads. It also checks that no OpenFlow group
// ID, packet mark or Pod address is still allocated.
func (c *Checker) CheckEmpty() {
	fresh, err := c.freshWorldDumps()
	if err != nil {
		c.judge.Record(emptyRule, invariant.Decide(invariant.Failf("", "a fresh world could not be made: %v", err)))
	}
	for i, n := range c.world.Nodes()[:len(fresh)] {
		wrong := diffDumps(fresh[i], dumpWithoutKeys(n, c.world.Nodes()))
		if groups, marks := n.Identifiers(); groups > 0 || len(marks) > 0 {
			wrong = append(wrong, fmt.Sprintf("%d group ids are given out, marks of %v", groups, marks))
		}
		if k := n.IPAMCount(); k > 0 {
			wrong = append(wrong, fmt.Sprintf("%d addresses are given out", k))
		}
		c.judge.Record(emptyRule, invariant.Decide(invariant.ListFailure(n.Name(), "after everything was deleted", wrong)))
	}
}

// dumpWithoutKeys returns the objects that Towtank has installed on node n. It replaces each WireGuard public key by
// the name of the node that has the key, because the keys change with every boot.
func dumpWithoutKeys(n *sim.Node, nodes []*sim.Node) []keyedObject {
	owner := func(key string) string {
		i := slices.IndexFunc(nodes, func(o *sim.Node) bool { return o.Netns().WireGuard().PublicKey == key })
		if i < 0 {
			return key
		}
		return "of-" + nodes[i].Name()
	}
	items := dump(n)
	for i := range items {
		var renamed datapath.Object
		switch o := items[i].obj.(type) {
		case host.WireGuardPeer:
			o.PublicKey = owner(o.PublicKey)
			renamed = o
		case host.AllowedIP:
			o.PublicKey = owner(o.PublicKey)
			renamed = o
		default:
			continue
		}
		items[i] = keyedObject{renamed.Key(), renamed}
	}
	return items
}

// freshDumps caches the objects that are installed on the nodes of a cluster without workloads (see freshWorldDumps).
// The cache key consists of the cluster's options and nodes, which many scenarios have in common. The objects are
// immutable, so concurrent runs may share them.
var freshDumps = struct {
	sync.Mutex
	byConfig map[string][][]keyedObject
}{byConfig: map[string][][]keyedObject{}}

// maxFreshDumps is the maximum number of cluster configurations in the cache freshDumps. A full cache is emptied before
// the next entry is added.
const maxFreshDumps = 64

// freshWorldDumps returns the datapath objects, such as flows and routes, that each node would have without any
// workloads. It simulates a new cluster with the same options and nodes as c.world until that cluster has settled. The
// result has one list for each node, in the order of c.world.Nodes, and does not depend on the random seed.
func (c *Checker) freshWorldDumps() ([][]keyedObject, error) {
	o := c.world.Options()
	o.LogTo = nil
	o.AgentLog = nil
	o.Seed = 0
	key := fmt.Sprintf("%+v", o)
	for _, n := range c.world.Nodes() {
		key += fmt.Sprintf(" %s %s %s %v %t %v %d", n.Name(), n.Transport(false), n.Transport(true),
			c.extraNodePortAddresses(n), n.TakenOver(), n.PodCIDRs(), n.UplinkMTU())
		key += fmt.Sprint(n.InternalIPs(), settingsOff(n))
	}
	freshDumps.Lock()
	defer freshDumps.Unlock()
	if d, ok := freshDumps.byConfig[key]; ok {
		return d, nil
	}
	w, err := sim.New(o)
	if err != nil {
		return nil, err
	}
	for _, n := range c.world.Nodes() {
		// Copy the Pod CIDRs, because a Node object that the scenario applied before adding the machine has custom
		// ones.
		registration := kube.NodeConfig{Name: n.Name(), IPs: n.InternalIPs(), PodCIDRs: n.PodCIDRs()}
		if err := w.Kube.CreateNode(registration); err != nil {
			return nil, err
		}
		for _, name := range settingsOff(n) {
			w.OnNode(n.Name(), func(added *sim.Node) { added.SwitchSetting(name, false) })
		}
		added, err := w.AddNodeAt(n.Name(), n.Transport(false), n.Transport(true))
		if err != nil {
			return nil, err
		}
		if mtu := n.UplinkMTU(); mtu != added.UplinkMTU() {
			if err := errors.Join(w.ChangeNode(added, nil, mtu), w.AgentOp(added, "restart")); err != nil {
				return nil, err
			}
		}
		for _, p := range c.extraNodePortAddresses(n) {
			if err := added.Netns().AddAddress(sim.Uplink, p); err != nil {
				return nil, err
			}
		}
	}
	if err := w.Settle(endSettleTimeout); err != nil {
		return nil, err
	}
	for i, n := range c.world.Nodes() {
		for _, op := range []string{"antrea", "start"} {
			if !n.TakenOver() {
				continue
			}
			if err := w.AgentOp(w.Nodes()[i], op); err != nil {
				return nil, err
			}
		}
	}
	if err := w.Settle(endSettleTimeout); err != nil {
		return nil, err
	}
	var dumps [][]keyedObject
	for _, n := range w.Nodes() {
		dumps = append(dumps, dumpWithoutKeys(n, w.Nodes()))
	}
	if len(freshDumps.byConfig) >= maxFreshDumps {
		clear(freshDumps.byConfig)
	}
	freshDumps.byConfig[key] = dumps
	return dumps, nil
}

// settingsOff returns the settings that a scenario can switch for one node, and that the agent of n runs without.
func settingsOff(n *sim.Node) []string {
	return slices.DeleteFunc([]string{underlay.NoSNAT, underlay.TransportInterface}, func(name string) bool {
		on, _ := n.HasSetting(name)
		return on
	})
}

// extraNodePortAddresses returns the addresses on the uplink of node n, except its transport and link-local addresses.
// It returns nil if the setting nodePortAddresses is empty. With that setting, the agent installs objects for these
// addresses even if no Service exists.
func (c *Checker) extraNodePortAddresses(n *sim.Node) []netip.Prefix {
	if len(c.world.Options().NodePortAddresses) == 0 {
		return nil
	}
	return slices.DeleteFunc(n.Netns().Link(sim.Uplink).Addresses(), func(p netip.Prefix) bool {
		return p.Addr() == n.Transport(p.Addr().Is6()) || p.Addr().IsLinkLocalUnicast()
	})
}

// diffDumps compares the installed objects, gotObjects, with the expected objects, wantObjects. It returns a message
// for each object that is left over, changed or missing.
func diffDumps(wantObjects, gotObjects []keyedObject) []string {
	var out []string
	in := func(list []keyedObject) map[datapath.Key]string {
		m := make(map[datapath.Key]string, len(list))
		for _, i := range list {
			m[i.key] = i.obj.String()
		}
		return m
	}
	w := in(wantObjects)
	h := in(gotObjects)
	for _, i := range gotObjects {
		switch t, ok := w[i.key]; {
		case !ok:
			out = append(out, "left over: "+describe(i.obj))
		case t != i.obj.String():
			out = append(out, "changed: "+describe(i.obj)+"\n  was: "+t)
		}
	}
	for _, i := range wantObjects {
		if _, ok := h[i.key]; !ok {
			out = append(out, "missing: "+describe(i.obj))
		}
	}
	return out
}
