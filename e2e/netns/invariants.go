//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"towtank/agent/shell"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/e2e/units"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	nodecheck "towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kubelet"
)

// invariants implements runner.Invariants for real nodes. It checks these invariants, by number:
//
//	1  neither an audit nor a restarted agent writes anything, and a bundle shows no differences
//	2  no Towtank object is dangling or unwanted, and foreign objects are unchanged (snapshot.go)
//	3  an address from a pool is on at most one node
//	4  no frame leaves a node with a forbidden source address (wire.go)
//	5  connections to Services behave as the reference model predicts (services.go)
//	6  after everything is deleted, the agent wants only what the nodes need, and an audit writes nothing
//	8  no probe that policies forbid arrives (policies.go)
//	14 if encryption is required, no tunnel packet is sent unencrypted (encryption.go)
type invariants struct{ c *cluster }

func (c *cluster) Invariants() runner.Invariants { return invariants{c} }

func (i invariants) AfterSettle() []invariant.Result {
	defer i.c.holdSettled()()
	out := i.c.takeViolations()
	var settled []*machine
	for _, m := range i.c.nodes() {
		if !m.isQuiet() {
			continue
		}
		settled = append(settled, m)
		out = append(out, m.unlessKilled(m.checkSettled)...)
	}
	addresses.Check(clusterView(i), i.c.invariants, addresses.Lag{})
	out = slices.Concat(out, i.c.wire.takeViolations(), i.c.invariants.Take())
	for _, m := range settled {
		i.c.wire.endLossOfNATRules(m)
	}
	return out
}

// checkSettled checks invariants 1 and 2 on a quiet node of a settled cluster.
func (m *machine) checkSettled() (out []invariant.Result) {
	// The fault that kept the agent from settling is now spent. Let the agent finish its retry first, so that the
	// retry does not count as a write of the audit.
	if m.unsettledByFault.Swap(false) {
		if err := m.awaitSettled("the work that a fault has delayed"); err != nil {
			out = append(out, invariant.Result{ID: 1, Node: m.name, Detail: err.Error()})
		}
	}
	if m.swapManualChange(false) {
		_ = m.auditOnce() // lets the agent repair the manual changes
	}
	// Check ownership before the next audit, which would remove unwanted objects.
	out = append(out, m.checkOwnership(false)...)
	if why := m.auditSettled(); why != "" {
		out = append(out, invariant.Result{ID: 1, Node: m.name, Detail: why})
	}
	m.c.recordProblem(m.recordForeign())
	return out
}

// checkRestart restarts the agent of one node, chosen by restartSeed. It reports a violation of invariant 1 if the new
// process has to repair anything. It must be the last check, because the restart could disturb other checks.
//
// It checks nothing if the cluster is not stable (see isStable), or if an "observe" step is watching the node's
// connections. It also checks nothing while the kubelet is retrying a Pod, because that Pod's CNI call would cause
// writes.
func (i invariants) checkRestart() []invariant.Result {
	if _, retries := i.c.containers.idle(); retries || !i.c.isStable() || len(i.c.nodes()) == 0 {
		return nil
	}
	m := i.c.nodes()[i.c.restartSeed%len(i.c.nodes())]
	fail := func(why string) []invariant.Result { return []invariant.Result{{ID: 1, Node: m.name, Detail: why}} }
	if m.isWatched() { // the new agent would have no observer, and would remove the flows that copy connections
		return nil
	}
	err := i.c.agentOp(m.name, "restart")
	if err == nil {
		err = i.c.settle(finalSettleTimeout)
	}
	var list shell.WriteList
	if err == nil {
		err = m.getJSON("/writes?after=0", &list)
	}
	if err != nil {
		return fail("after a restart: " + err.Error())
	}
	if i.c.opts.ResolveNames {
		list.Writes = slices.DeleteFunc(list.Writes, isDNSWrite)
	}
	if wrote := repairWrites(list.Writes); len(wrote) > 0 {
		return fail("a restart wrote:\n  " + strings.Join(wrote[:min(len(wrote), maxReported)], "\n  "))
	}
	return nil
}

// isDNSWrite reports whether the agent made write w only to allow the addresses of domain names in network policies.
// With the option resolveNames, a restarted agent looks these names up again, so such writes are expected.
func isDNSWrite(w shell.Write) bool {
	return len(w.Units) > 0 &&
		!slices.ContainsFunc(w.Units, func(u string) bool { return unit.KindOf(u).Name != unit.PolicyDomain.Name })
}

// repairWrites returns a one-line description of each write in list that repairs the node's switch or host. These
// writes do not count as repairs:
//   - writes to the API server
//   - opening health check listeners, which each new agent process must do
//   - ARP and NDP announcements, which change nothing on the node, and continue while another node is down
func repairWrites(list []shell.Write) (out []string) {
	for _, w := range list {
		if w.Seam != shell.SeamAPI && w.Class != datapath.ClassAnnounce &&
			string(w.Class) != string(datapath.KindHealth) && effects.SeamOf(string(w.Class)) != "" {
			out = append(out, fmt.Sprintf("%s %v %v", w.Class, w.Units, w.About))
		}
	}
	return out
}

// auditTimeout is how long to wait for an agent to finish an audit of its node, or the work that precedes the audit.
const auditTimeout = 20 * time.Second

// audit makes the agent compare the node with the desired state, and repair any differences. It returns a description
// of the repairs or of an error, or "" if there were none. If the scenario has changed the node without the agent's
// knowledge, an extra audit runs first. The repairs of that extra audit are not reported.
func (m *machine) audit() string {
	if m.swapManualChange(false) {
		_ = m.auditOnce()
	}
	return m.auditOnce()
}

// maxAudits limits how often auditSettled audits a node.
const maxAudits = 5

// auditSettled is like auditOnce, for a cluster that has just settled. Only the kubelet's timers can be held, so other
// work may resume during the audit. If it has, and the audit reports writes, auditSettled settles and audits again.
func (m *machine) auditSettled() string {
	for audits := 1; ; audits++ {
		why := m.auditOnce()
		if why == "" || !m.c.hasResumedWork() || audits == maxAudits {
			return why
		}
		m.c.recordProblem(m.c.settle(0))
	}
}

func (m *machine) auditOnce() string {
	before, err := m.lastWrite()
	if err == nil {
		err = m.status().post("/audit")
	}
	if err == nil {
		err = m.awaitSettled("an audit")
	}
	if err != nil {
		return err.Error()
	}
	var list shell.WriteList
	if err := m.getJSON(fmt.Sprintf("/writes?after=%d", before), &list); err != nil {
		return err.Error()
	}
	var wrote []string
	for _, w := range list.Writes {
		if w.Seam != shell.SeamAPI && w.Class != datapath.ClassAnnounce {
			wrote = append(wrote, fmt.Sprintf("%s %v %v", w.Class, w.Units, w.About))
		}
	}
	if len(wrote) == 0 {
		return ""
	}
	m.c.noteFlowChange()
	return "the dump is not what is wanted; an audit wrote:\n  " +
		strings.Join(wrote[:min(len(wrote), maxReported)], "\n  ")
}

// awaitSettled polls the agent until it reports that it has no work left, for at most auditTimeout. The argument work
// names the awaited work in the timeout error.
func (m *machine) awaitSettled(work string) error {
	for end := time.Now().Add(auditTimeout); ; time.Sleep(settleEvery) {
		var r shell.Report
		if err := m.getJSON("/status", &r); err != nil || r.Settled {
			return err
		}
		if time.Now().After(end) {
			return fmt.Errorf("%s does not end: %s", work, describeUnsettled(r))
		}
	}
}

// lastWrite returns the sequence number of the agent's last write.
func (m *machine) lastWrite() (uint64, error) {
	var r shell.Report
	err := m.getJSON("/status", &r)
	return r.LastWrite, err
}

// Probed returns no violations. On real nodes, the method Probe already compares each test connection with the
// reference model (see judgeProbe).
func (i invariants) Probed(runner.Flow, sim.Result) []invariant.Result { return nil }

func (i invariants) Clean(node string) []string {
	m := i.c.machine(node)
	if m == nil {
		return nil // the controller has no datapath objects
	}
	var out []string
	if why := m.audit(); why != "" {
		out = append(out, why)
	}
	list, err := m.store()
	if err != nil {
		return append(out, err.Error())
	}
	return append(out, units.Unclean(list, nodecheck.Owners{Cluster: clusterView(i)}.Orphaned)...)
}

// finalSettleTimeout limits how long the cluster may take to finish all pending work at the end of a scenario. It
// includes the time that the agents need to find each other through gossip.
const finalSettleTimeout = 2 * time.Minute

// End runs the invariant checks at the end of a scenario, and returns the violations. These checks delete the
// scenario's Kubernetes objects, so they are skipped if the flag keep is true. In either case, the result includes the
// violations in captured frames that have not been reported yet.
func (i invariants) End(keep bool) []invariant.Result {
	i.c.logs.printf("the steps have ended; the last checks restart an agent, and delete all objects")
	out := append(nodecheck.End(clusterView(i), i, keep), i.c.wire.takeViolations()...)
	for _, problem := range i.c.Problems() { // no step follows that could report them
		out = append(out, invariant.Result{ID: 6, Detail: "during the last checks: " + problem})
	}
	return out
}

func (i invariants) Settle() error { return i.c.settle(finalSettleTimeout) }

// Last runs the checks of AfterSettle, and then the checks that would disturb a running scenario.
func (i invariants) Last() []invariant.Result {
	return slices.Concat(i.AfterSettle(), i.c.tryServices(), i.checkBundles(), i.checkRestart())
}

func (i invariants) EndFaults() error { return i.c.endFaults() }

// endFaults clears all partitions, packet loss, injected faults and held watches. It also starts or resumes the
// controller, and every node, switch and agent.
func (c *cluster) endFaults() error {
	errs := []error{c.partition(nil), c.fabric.Lossless(), c.controller.op("resume"), c.controller.op("start")}
	c.deleteRemovedNodes()
	c.api.ClearFaults(sim.ControllerName)
	errs = append(errs, c.api.Watch(sim.ControllerName, "release", nil, 0))
	for _, m := range c.nodes() {
		c.api.ClearFaults(m.name)
		n := lang.NodeRef{Name: m.name}
		errs = append(errs, c.api.Watch(m.name, "release", nil, 0), c.agentOp(m.name, "resume"),
			c.nodeUp(lang.NodeUp{Node: n}),
			c.switchOp(lang.OVS{Node: n, Op: "start"}), c.agentOp(m.name, "start"))
	}
	c.mu.Lock()
	c.networkFaulted = false // from now on, settle waits until all members have found each other
	c.mu.Unlock()
	return errors.Join(errs...)
}

func (i invariants) RemoveContainers() {
	i.c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.RemoveAll() })
}

// Empty checks that the nodes are clean after the scenario's Kubernetes objects are deleted (invariant 6). Each node
// must have only its permanent datapath objects and the objects for reaching other nodes. No Pod address may remain
// allocated. Empty returns the violations, together with any of other invariants that have not been reported yet.
func (i invariants) Empty() []invariant.Result {
	var out []invariant.Result
	for _, m := range i.c.nodes() {
		out = append(out, m.checkOwnership(true)...)
		var wrong []string
		units, err := m.store()
		if err != nil {
			wrong = append(wrong, err.Error())
		}
		for _, u := range units {
			if kind := unit.KindOf(u.Name); !kind.Permanent && kind != unit.Node.Kind && len(u.Objects) > 0 {
				wrong = append(wrong, fmt.Sprintf("%s still wants %d objects", u.Name, len(u.Objects)))
			}
		}
		if why := m.audit(); why != "" {
			wrong = append(wrong, why)
		}
		wrong = append(wrong, m.allocatedAddresses()...)
		if len(wrong) > 0 {
			out = append(out, invariant.Result{ID: 6, Node: m.name,
				Detail: "after everything was deleted:\n  " + strings.Join(wrong, "\n  ")})
		}
	}
	return append(out, i.c.takeViolations()...)
}

// allocatedAddresses returns one message for each address that host-local still has allocated on the node.
func (m *machine) allocatedAddresses() []string {
	list, err := os.ReadDir(filepath.Join(m.addressDir(), "towtank"))
	if err != nil {
		return nil // no address was ever allocated
	}
	var out []string
	for _, e := range list {
		if _, err := netip.ParseAddr(strings.ReplaceAll(e.Name(), "_", ":")); err == nil {
			out = append(out, "the address "+e.Name()+" is given out")
		}
	}
	return out
}
