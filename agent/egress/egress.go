// Package egress gives selected Pods their source address outside the cluster. Its units are the
// Egress IPs that this node holds or is to hold (egressip/<IP>) and the Pods of this node
// (podegress/<namespace>/<name>).
package egress

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/holding"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
)

// Egress is the concern.
type Egress struct {
	env *tables.Env

	// These follow from the tables; they are computed once a turn if stale.
	stale   bool
	nodes   map[netip.Addr]string   // which node is to hold an address from a pool; "" if none can
	unheard map[string]bool         // Pods that had an Egress before the start, and that no list had since
	kept    map[netip.Addr]*keeping // those of other nodes that this one still has, see keep
	given   map[string][]netip.Addr // by Egress, the addresses that its Pods may leave with: see place
	holders map[netip.Addr][]string // names of the Egresses that give an address, the oldest first
	sorted  []*v1beta1.Egress
	// served has the addresses of Services that this node is to hold, and whether the host has their rules.
	served map[netip.Addr]bool

	selectors map[string]*selector
	podsDue   map[string]bool // Pods to look at again in Prepare; "*" for all
	marksSeen uint64          // the Store's Answers when marks that were given back were looked at last

	// announced are own Egress IPs by the link on which each was announced last, or was at the start.
	announced map[netip.Addr]string
	// found are those that were there at the start: whether the neighbours know is not known.
	found map[netip.Addr]bool
	// put are the addresses that this agent, or one before it, put on the node, until they are gone.
	put     map[netip.Addr]bool
	pods    map[string]bool // that have, or had, anything of an Egress on the node, until they are gone
	remote  *tables.Resolver
	since   time.Time       // when the agent started
	alive   []string        // members at the last event
	lost    map[string]bool // members that went and did not come back
	defends boundary.Timer  // until the next announcement, see defend
	status  *statusWriter
	subnets *subnets
}

// New returns the concern.
func New(env *tables.Env) *Egress {
	e := &Egress{
		env: env, since: env.Clock.Now(), stale: true, nodes: map[netip.Addr]string{},
		unheard: map[string]bool{}, kept: map[netip.Addr]*keeping{}, given: map[string][]netip.Addr{},
		holders: map[netip.Addr][]string{}, selectors: map[string]*selector{}, served: map[netip.Addr]bool{},
		podsDue: map[string]bool{}, announced: map[netip.Addr]string{}, found: map[netip.Addr]bool{},
		put: map[netip.Addr]bool{}, pods: map[string]bool{}, remote: tables.NewResolver(env), lost: map[string]bool{},
	}
	e.status = newStatusWriter(e)
	e.subnets = newSubnets()
	return e
}

func (e *Egress) Kinds() []string { return []string{"egressip", "podegress"} }

// Ready implements tables.Concern: nothing is enforced before everything that decides it was heard.
func (e *Egress) Ready(string) bool {
	return e.podReady() && e.env.AllSynced(boundary.KindPod)
}

// podReady is Ready less the Pods: a Pod that is being added is known by its ADD.
func (e *Egress) podReady() bool {
	return e.env.AllSynced(e.env.Cfg.EgressKinds()...) &&
		e.env.AllSynced(boundary.KindService, boundary.KindEndpointSlice) && // which may have addresses of pools
		e.env.AllSynced(boundary.KindNode, tables.FactAddresses, tables.FactPorts) &&
		e.env.MembersKnown && pipeline.Ready(e.env.Tables)
}

// Restore implements tables.Concern: marks are read from the rules that use them, and addresses that
// are there need no announcement.
func (e *Egress) Restore(dump []datapath.Object) {
	flows := map[uint64][]datapath.Object{}
	for _, o := range dump {
		if t, ok := o.(host.IPTables); ok {
			if ip, m, ok := pipeline.EgressMarkOf(t); ok {
				e.env.Marks.Adopt(ip, m.Value)
				if m.Mask != pipeline.MarkMask {
					// The rule of an earlier agent takes them for its own, until it is gone.
					e.env.Marks.Hold(func(mark uint16) bool { return mark > m.Mask })
				}
			}
		}
	}
	if slices.ContainsFunc(dump, isLeftover) {
		e.env.Marks.Hold(isAntreaMark)
	}
	for _, o := range dump {
		switch t := o.(type) {
		case host.Rule:
			if m, ok := pipeline.MarkOf(t); ok {
				if ip, ok := e.env.Marks.IP(m.Value); ok {
					e.subnets.adopt(ip, t.Table)
				}
			}
		case *openflow.Flow:
			if t.Cookie()>>56 == pipeline.CookiePodEgress {
				flows[t.Cookie()] = append(flows[t.Cookie()], t)
			}
		case host.Address:
			e.announced[t.Prefix.Addr()], e.found[t.Prefix.Addr()] = t.Link, true
			e.put[t.Prefix.Addr()] = true
		}
	}
	for _, ip := range e.env.Marks.All() {
		e.env.Dirty(unitOfIP(ip))
	}
	for _, key := range e.env.PodsWithSandbox() {
		unit := "podegress/" + key
		e.pods[key] = true
		if list := flows[pipeline.Cookie(pipeline.CookiePodEgress, unit)]; len(list) > 0 {
			// What is there is wanted until more is known: if the switch starts anew before, it comes back
			// with the Pod's other flows.
			e.env.Store.Set(unit, datapath.Precedence{}, list)
			e.unheard[key] = true
		}
	}
}

func unitOfIP(ip netip.Addr) string { return "egressip/" + ip.String() }

func (e *Egress) Handle(ev any, old runtime.Object) {
	switch t := ev.(type) {
	case boundary.ObjectEvent:
		e.objectChanged(t, old)
	case holding.Served:
		e.served[t.Addr] = true
		e.env.Dirty(unitOfIP(t.Addr))
	case boundary.SyncedEvent:
		e.invalidate("*")
	case datapath.DisconnectEvent:
		if t.Connected {
			e.remote.Again()
		}
	case boundary.MembersEvent:
		e.stale = true
		e.membersChanged(t.Alive, t.Missed)
	case datapath.AddressEvent:
		if t.Present && host.IsAntreaLink(t.Link) {
			e.put[t.Addr] = true // it is to be on a link of ours before that one goes
		}
		if t.Present && !e.env.Synced[tables.FactAddresses] {
			e.announced[t.Addr], e.found[t.Addr] = t.Link, true // there before this process
		}
		if len(e.env.Addresses[t.Addr]) == 0 {
			delete(e.announced, t.Addr)
			delete(e.found, t.Addr)
			if !e.wantsAddress(t.Addr) {
				delete(e.put, t.Addr)
				e.keepNoLonger(t.Addr)
			}
		}
		if t.Present && e.byHand(t.Addr) {
			e.status.accepted(t.Addr)
		}
		if e.status.uses(t.Addr) || len(e.holders[t.Addr]) > 0 {
			e.status.epoch++
			e.env.Dirty(unitOfIP(t.Addr))
			e.podsOf(t.Addr)
			e.status.addressChanged(t.Addr)
		}
	case datapath.PortEvent:
		if t.Name == e.env.Cfg.ToHost.Name || t.Name == e.env.Cfg.ToNodes.Name {
			//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
			for ip := range e.holders {
				e.env.Dirty(unitOfIP(ip))
			}
			e.invalidate("*")
		}
	}
}

func (e *Egress) objectChanged(t boundary.ObjectEvent, old runtime.Object) {
	switch t.Kind {
	case boundary.KindEgress:
		o, _ := old.(*v1beta1.Egress)
		cur := e.env.Egresses[t.Key]
		if o != nil && cur != nil && sameEgress(o, cur) {
			// Only the status is another one: that of the writer, or of a node that took over.
			e.status.changed(t.Key)
			e.stale = e.stale || !sameStandings(o, cur)
			if o.Status.EgressNode != cur.Status.EgressNode {
				e.stale = e.stale || len(e.kept) > 0
				e.holderChanged(t.Key)
				if cur.Status.EgressNode == e.env.Cfg.NodeName {
					// Who had them until now may have been heard since the first time.
					e.announceAgain(e.given[t.Key]...)
				}
			}
			return
		}
		e.stale = true
		// Also an address that stays where it is may have another limit now, or another pool with another subnet. An
		// Egress that was made anew may get the address of the old one in the same turn.
		for _, eg := range []*v1beta1.Egress{o, cur} {
			if eg == nil {
				continue
			}
			for _, s := range sourcesOf(e.env.Tables, eg) {
				e.env.Dirty(unitOfIP(s.ip))
			}
		}
		e.podsSelected(o)
		e.podsSelected(cur)
		e.status.changed(t.Key)
	case boundary.KindExternalIPPool:
		e.stale = true
		e.subnetChanged(t.Key, old)
	case boundary.KindEndpointSlice:
		was, _ := old.(*discoveryv1.EndpointSlice)
		e.stale = e.stale || e.env.Egresses[e.env.ServiceOf(t.Key)] != nil ||
			was != nil && e.env.Egresses[tables.ServiceOfSlice(was)] != nil
	case boundary.KindEgressGroup:
		o, _ := old.(*v1beta1.EgressGroup)
		e.groupChanged(o, e.env.EgressGroups[t.Key])
	case boundary.KindNode:
		o, _ := old.(*corev1.Node)
		if cur := e.env.Nodes[t.Key]; o == nil || cur == nil || !mapsEqual(o.Labels, cur.Labels) ||
			o.Annotations[maxIPsAnnotation] != cur.Annotations[maxIPsAnnotation] ||
			o.Spec.Unschedulable != cur.Spec.Unschedulable {
			e.stale = true
		}
		if !tables.SameAddresses(o, e.env.Nodes[t.Key]) {
			e.ownAddressesChanged(o, e.env.Nodes[t.Key])
		}
		if e.env.Nodes[t.Key] == nil {
			delete(e.lost, t.Key)
			e.status.nodeDeleted(t.Key)
		}
	case boundary.KindPod:
		o, _ := old.(*corev1.Pod)
		if cur := e.env.Pods[t.Key]; o != nil && cur != nil && mapsEqual(o.Labels, cur.Labels) &&
			finished(o) == finished(cur) {
			return
		}
		e.env.Dirty("podegress/" + t.Key)
	case boundary.KindNamespace:
		for _, key := range e.env.PodsWithSandbox() {
			if strings.HasPrefix(key, t.Key+"/") {
				e.env.Dirty("podegress/" + key)
			}
		}
	}
}

// ownAddressesChanged looks again at the Egress IPs that a Node, or its Pod network, has now or had before.
func (e *Egress) ownAddressesChanged(versions ...*corev1.Node) {
	e.stale = true
	//determinism:ignore marks units and statuses, which are looked at in the order of their names
	for ip := range e.holders {
		if slices.ContainsFunc(versions, func(n *corev1.Node) bool {
			return slices.Contains(tables.NodeAddresses(n), ip) || slices.ContainsFunc(tables.NodePodCIDRs(n),
				func(p netip.Prefix) bool { return p.Contains(ip) })
		}) {
			e.env.Dirty(unitOfIP(ip))
			e.podsOf(ip)
			e.status.addressChanged(ip)
		}
	}
}

// sameEgress reports whether two versions differ in their status at most.
func sameEgress(a, b *v1beta1.Egress) bool {
	return a.UID == b.UID && a.Generation == b.Generation && a.Generation != 0
}

func (e *Egress) invalidate(pod string) {
	e.stale = true
	e.podsDue[pod] = true
}

// groupChanged marks the Pods of this node that came into a group, left it, or are in one whose Egress is another now.
func (e *Egress) groupChanged(old, cur *v1beta1.EgressGroup) {
	for _, g := range []*v1beta1.EgressGroup{old, cur} {
		if g == nil {
			continue
		}
		for _, m := range g.GroupMembers {
			if key := m.Pod.Namespace + "/" + m.Pod.Name; len(e.env.SandboxesOf(key)) > 0 {
				e.env.Dirty("podegress/" + key)
			}
		}
	}
}

// podsSelected marks the Pods of this node that an Egress selects.
func (e *Egress) podsSelected(eg *v1beta1.Egress) {
	if eg == nil {
		return
	}
	sel := newSelector(eg)
	for _, key := range e.env.PodsWithSandbox() {
		if e.selects(eg, sel, key) != notSelected {
			e.env.Dirty("podegress/" + key)
		}
	}
}

// podsOf marks the Pods whose source an address may be.
func (e *Egress) podsOf(ip netip.Addr) {
	for _, name := range e.holders[ip] {
		e.podsSelected(e.env.Egresses[name])
	}
}

// Prepare brings schedule and index in line with the tables, before anything is rendered.
func (e *Egress) Prepare() {
	if !e.podReady() {
		return
	}
	if e.podsDue["*"] {
		for _, key := range e.env.PodsWithSandbox() {
			e.env.Dirty("podegress/" + key)
		}
	}
	clear(e.podsDue)
	for _, ip := range e.env.Marks.TakeRetry() {
		e.env.Dirty(unitOfIP(ip))
		e.podsOf(ip)
	}
	if e.stale {
		e.stale = false
		e.place()
	}
	e.status.look()
}

// place computes who holds which address, and marks what follows from a change.
func (e *Egress) place() {
	e.status.epoch++
	old, oldGiven, oldHolders := e.nodes, e.given, e.holders
	e.nodes = schedule(e.env.Tables)
	e.sorted = sortedEgresses(e.env.Tables)
	clear(e.selectors) // those of the versions that were sorted before
	e.given, e.holders = map[string][]netip.Addr{}, map[netip.Addr][]string{}
	for _, eg := range e.sorted {
		moved, mayTake := false, e.couldTake(eg)
		for _, s := range sourcesOf(e.env.Tables, eg) {
			node, pool := e.nodes[s.ip]
			was, before := old[s.ip]
			moved = moved || node != was || pool != before
			if s.pool == "" || node != "" {
				e.given[eg.Name] = append(e.given[eg.Name], s.ip)
				e.holders[s.ip] = append(e.holders[s.ip], eg.Name)
			} else if mayTake {
				e.given[eg.Name] = append(e.given[eg.Name], s.ip) // its Pods are silent meanwhile
			}
		}
		if moved || !slices.Equal(oldGiven[eg.Name], e.given[eg.Name]) {
			e.podsSelected(eg)
		}
		if moved || len(e.given[eg.Name]) == 0 {
			e.status.changed(eg.Name) // also why no node has it may be another reason now
		}
	}
	for _, set := range []map[netip.Addr]string{old, e.nodes} {
		//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
		for ip := range set {
			if old[ip] != e.nodes[ip] {
				e.env.Dirty(unitOfIP(ip))
			}
		}
	}
	for _, set := range []map[netip.Addr][]string{oldHolders, e.holders} {
		//determinism:ignore marks units and statuses, which are looked at in the order of their names
		for ip := range set {
			if !slices.Equal(oldHolders[ip], e.holders[ip]) {
				e.env.Dirty(unitOfIP(ip))
				e.status.addressChanged(ip)
				if len(e.holders[ip]) == 0 {
					e.remote.Forget(ip)
				}
			}
		}
	}
	e.keep()
	e.tellServices()
}

// couldTake reports whether this node could have the addresses of an Egress if it had a gossip key.
func (e *Egress) couldTake(eg *v1beta1.Egress) bool {
	me := e.env.Cfg.NodeName
	return e.env.Keyless && e.env.Nodes[me] != nil && len(selectedOf(e.env.Tables, eg, []string{me})) > 0
}

// Holds reports whether the node has an address that another node is to have.
func (e *Egress) Holds() bool {
	for ip := range e.put {
		if len(e.env.Addresses[ip]) > 0 && (e.stale || e.nodes[ip] != e.env.Cfg.NodeName) {
			return true
		}
	}
	return false
}

// fromPool reports whether any Egress gives the address from a pool, and the node that is to hold it now.
func (e *Egress) fromPool(ip netip.Addr) (node string, pool bool) {
	node = e.nodes[ip]
	if e.keeps(ip) {
		node = e.env.Cfg.NodeName
	}
	return node, node != ""
}

// isLocal reports whether this node realises an address: it has it, and for an address from a pool it
// is the one that is to have it.
func (e *Egress) isLocal(ip netip.Addr) bool {
	if len(e.env.Addresses[ip]) == 0 || len(e.holders[ip]) == 0 {
		return false
	}
	node, pool := e.fromPool(ip)
	return !pool && e.env.OwnAddress(ip, e.env.Cfg.NodeName) == "" || node == e.env.Cfg.NodeName
}

// isOurs reports whether this node is the one to realise an address: it does, or is to have it.
func (e *Egress) isOurs(ip netip.Addr) bool {
	node, pool := e.fromPool(ip)
	return pool && node == e.env.Cfg.NodeName || e.isLocal(ip)
}

// Provide gives an Egress IP its mark and its route table.
func (e *Egress) Provide(unit string) {
	if pod, ok := strings.CutPrefix(unit, "podegress/"); ok {
		e.providePod(pod)
	} else if ip, err := boundary.ParseAddr(strings.TrimPrefix(unit, "egressip/")); err == nil {
		e.provideIP(ip)
	}
}

func (e *Egress) Render(unit string) tables.Rendering {
	l := &pipeline.List{}
	var prec datapath.Precedence
	if text, ok := strings.CutPrefix(unit, "egressip/"); ok {
		if ip, err := boundary.ParseAddr(text); err == nil {
			e.renderIP(l, unit, ip)
		}
	} else {
		pod := strings.TrimPrefix(unit, "podegress/")
		e.renderPod(l, unit, pod)
		for _, s := range e.env.SandboxesOf(pod) {
			prec.Age = min(prec.Age, -s.Age) // of two with one address the newer one is the Pod
		}
	}
	return l.Rendering(prec)
}

// Advance is called at the end of every turn of the loop.
func (e *Egress) Advance() {
	e.settleMarks()
}

func (e *Egress) Realised(unit string) {
	if text, ok := strings.CutPrefix(unit, "egressip/"); ok {
		if ip, err := boundary.ParseAddr(text); err == nil {
			e.realisedIP(unit, ip)
		}
		return
	}
	e.realisedPod(strings.TrimPrefix(unit, "podegress/"))
}

func (e *Egress) Refused(unit string, err error) {
	if text, ok := strings.CutPrefix(unit, "egressip/"); ok {
		if ip, perr := boundary.ParseAddr(text); perr == nil {
			if errors.Is(err, datapath.ErrNotOurs) && len(e.env.Addresses[ip]) > 0 {
				e.keepNoLonger(ip)
				delete(e.put, ip) // somebody put it meanwhile: it is used as it is
				e.env.Dirty(unit)
			}
			e.status.refused(ip, err)
		}
	}
}
