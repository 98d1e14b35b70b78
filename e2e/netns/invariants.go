//go:build linux

package netns

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/e2e/units"
	"towtank/internal/invariant/addresses"
	"towtank/internal/plugin/unit"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kubelet"
)

// invariants are those that real nodes show:
//
//	1  an audit, in which the agent reads its node anew, writes nothing; nor does an agent that starts anew, and a
//	   bundle shows no difference
//	2  nothing of ours dangles or is unwanted, nothing of others has changed: see picture.go
//	3  an address of a pool is on at most one node
//	4  no frame leaves a node with a source that it may not have: see wire.go
//	5  connections to Services experience what the reference model says: see services.go
//	6  after everything is deleted, only what the nodes themselves need is wanted, and an audit writes nothing
//	8  no probe arrives that policies forbid: see policies.go
//	14 with encryption required, no tunnel packet is sent unencrypted: see encryption.go
type invariants struct {
	check.Common
	c *cluster
}

func (c *cluster) Invariants() scenarios.Invariants { return newInvariants(c) }

func newInvariants(c *cluster) invariants { return invariants{check.Common{Cluster: clusterView{c}}, c} }

func (i invariants) AfterSettle() []check.Result {
	out := i.c.takeViolations()
	for _, m := range i.c.nodes() {
		if !m.isQuiet() {
			continue
		}
		// The fault has been spent since. The agent's retry must not count as a write of the audit.
		if m.unsettledByFault.Swap(false) {
			if err := m.awaitSettled("the work that a fault has delayed"); err != nil {
				out = append(out, check.Result{ID: 1, Node: m.name, Detail: err.Error()})
			}
		}
		if m.swapManualChange(false) {
			_ = m.auditOnce() // what people broke is repaired
		}
		// Before the next audit: it would remove what nobody wants.
		out = append(out, m.checkOwnership(false)...)
		if why := m.auditOnce(); why != "" {
			out = append(out, check.Result{ID: 1, Node: m.name, Detail: why})
		}
		i.c.recordProblem(m.recordForeign())
	}
	addresses.Check(i.Cluster, i.c.invariants)
	return slices.Concat(out, i.c.invariants.Take(), i.c.wire.takeViolations())
}

// checkRestart restarts one agent, another one in each file, and says what the new one wrote: a start from what is on
// the node is to find it as it wants it. It is done where nothing comes after that it could disturb, and where no Pod
// is still tried by its kubelet: a call that the new agent takes is written, too.
func (i invariants) checkRestart() []check.Result {
	if _, retries := i.c.containers.idle(); retries || !i.c.isStable() || len(i.c.nodes()) == 0 {
		return nil
	}
	m := i.c.nodes()[i.c.restartSeed%len(i.c.nodes())]
	fail := func(why string) []check.Result { return []check.Result{{ID: 1, Node: m.name, Detail: why}} }
	if m.isWatched() { // the next agent has no lease, and removes the flows that copy connections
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

// isDNSWrite reports whether a write only allows addresses from DNS. With resolveNames, a new agent asks for them.
func isDNSWrite(w shell.Write) bool {
	return len(w.Units) > 0 &&
		!slices.ContainsFunc(w.Units, func(u string) bool { return unit.KindOf(u).Name != unit.PolicyDomain.Name })
}

// repairWrites are the writes to the node itself, as text. The listeners of health ports end with their process.
// Announcements change nothing on the node, and go on as long as a member is away.
func repairWrites(list []shell.Write) (out []string) {
	for _, w := range list {
		if w.Seam != shell.SeamAPI && w.Class != datapath.ClassAnnounce &&
			string(w.Class) != string(datapath.KindHealth) && effects.SeamOf(string(w.Class)) != "" {
			out = append(out, fmt.Sprintf("%s %v %v", w.Class, w.Units, w.About))
		}
	}
	return out
}

// auditTimeout is how long an audit, or the work before it, may take.
const auditTimeout = 20 * time.Second

// audit has the agent compare its node with what it wants, and says what it repaired; what somebody had typed
// there is repaired before.
func (m *machine) audit() string {
	if m.swapManualChange(false) {
		_ = m.auditOnce()
	}
	return m.auditOnce()
}

func (m *machine) auditOnce() string {
	before, err := m.lastWrite()
	if err == nil {
		err = m.post("/audit")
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
	return "the dump is not what is wanted; an audit wrote:\n  " +
		strings.Join(wrote[:min(len(wrote), maxReported)], "\n  ")
}

// awaitSettled waits until the agent is settled. work names what it is doing, for the error.
func (m *machine) awaitSettled(work string) error {
	for end := time.Now().Add(auditTimeout); ; time.Sleep(settleEvery) { // it polls: the agent does not report the end
		var r shell.Report
		if err := m.getJSON("/status", &r); err != nil || r.Settled {
			return err
		}
		if time.Now().After(end) {
			return fmt.Errorf("%s does not end: %s", work, describeUnsettled(r))
		}
	}
}

// lastWrite returns the number of the agent's last write.
func (m *machine) lastWrite() (uint64, error) {
	var r shell.Report
	err := m.getJSON("/status", &r)
	return r.LastWrite, err
}

func (m *machine) post(path string) error {
	client := &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", m.statusSocket())
		},
	}}
	resp, err := client.Post("http://agent"+path, "", bytes.NewReader(nil))
	if err != nil {
		return fmt.Errorf("node %s: %w", m.name, err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("node %s: %s: %s", m.name, path, resp.Status)
	}
	return nil
}

// Probed finds nothing: judgeProbe compares each probe with the reference model while it is made.
func (i invariants) Probed(scenarios.Flow, sim.Result) []check.Result { return nil }

func (i invariants) Clean(node string) []string {
	m := i.c.machine(node)
	if m == nil {
		return nil // the pool allocation has nothing that could be left
	}
	var out []string
	if why := m.audit(); why != "" {
		out = append(out, why)
	}
	list, err := m.store()
	if err != nil {
		return append(out, err.Error())
	}
	return append(out, units.Unclean(list, i.Orphaned)...)
}

// finalSettleTimeout is how long the end of a file may take to settle, what gossip takes to find everybody included.
const finalSettleTimeout = 2 * time.Minute

// End checks the frames since the last settle even with keep, which leaves out all other final checks.
func (i invariants) End(keep bool) []check.Result {
	return append(i.Common.End(i, keep), i.c.wire.takeViolations()...)
}

func (i invariants) Settle() error { return i.c.settle(finalSettleTimeout) }

// Last checks, when the scenario is over, what would have disturbed it.
func (i invariants) Last() []check.Result {
	return slices.Concat(i.AfterSettle(), i.c.tryServices(), i.checkBundles(), i.checkRestart())
}

func (i invariants) EndFaults() error { return i.c.endFaults() }

// endFaults ends what a scenario did, and has everybody run.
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
	c.networkFaulted = false // everybody must be found again
	c.mu.Unlock()
	return errors.Join(errs...)
}

func (i invariants) RemoveContainers() {
	i.c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.RemoveAll() })
}

// Empty checks that nothing is left on any node but what the nodes themselves need.
func (i invariants) Empty() []check.Result {
	var out []check.Result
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
			out = append(out, check.Result{ID: 6, Node: m.name,
				Detail: "after everything was deleted:\n  " + strings.Join(wrong, "\n  ")})
		}
	}
	return append(out, i.c.takeViolations()...)
}

// allocatedAddresses returns the addresses that host-local has given out.
func (m *machine) allocatedAddresses() []string {
	list, err := os.ReadDir(filepath.Join(m.addressDir(), "towtank"))
	if err != nil {
		return nil // no address was ever given
	}
	var out []string
	for _, e := range list {
		if _, err := netip.ParseAddr(strings.ReplaceAll(e.Name(), "_", ":")); err == nil {
			out = append(out, "the address "+e.Name()+" is given out")
		}
	}
	return out
}
