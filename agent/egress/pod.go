package egress

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

func (e *Egress) renderPod(l *pipeline.List, unit, key string) {
	var src [2]netip.Addr // the Egress IP of each family
	sandboxes := e.env.SandboxesOf(key)
	if e.unheard[key] && e.env.Pods[key] == nil && len(sandboxes) > 0 {
		// The list of Pods may be older than the Pod: it goes on as before the start.
		for _, o := range e.env.Store.Objects(unit) {
			pipeline.Add(l, o, nil)
		}
		return
	}
	delete(e.unheard, key)
	for i, v6 := range []bool{false, true} {
		if _, ok := e.env.Cfg.Gateway(v6); !ok || len(sandboxes) == 0 {
			continue
		}
		_, ip, how := e.effective(key, v6)
		if how == notSelected {
			continue
		}
		if how == selected {
			src[i] = ip
		}
		for _, s := range sandboxes {
			mac, err := openflow.ParseMAC(s.MAC)
			if err != nil || e.env.OFPort(s.HostIf) == 0 {
				continue // this goes with the Pod's other flows, in one bundle
			}
			for _, a := range s.IPs {
				if pod := a.Addr(); pod.Is6() == v6 {
					e.leavesBy(l, unit, mac, pod, ip, how)
				}
			}
		}
	}
	for _, s := range sandboxes {
		for _, ip := range s.IPs {
			e.leavesAs(l, ip.Addr(), src)
		}
	}
}

// leavesBy adds the flow that says where a Pod's traffic leaves, and with which Egress IP.
func (e *Egress) leavesBy(l *pipeline.List, unit string, mac openflow.MAC, pod, ip netip.Addr, how selection) {
	p := pipeline.Of(e.env.Tables)
	switch {
	case how == awaited:
		// Neither the one nor the other address until the group is here: a new Pod never begins with its
		// node's address (field bug 1).
		p.PodEgressNone(l, unit, mac, pod)
	case e.isLocal(ip):
		if mark := e.env.Marks.Lookup(ip); mark != 0 {
			p.PodEgressLocal(l, unit, mac, pod, mark)
		} else {
			p.PodEgressNone(l, unit, mac, pod)
		}
	case !e.env.Cfg.HasTunnel():
		p.PodEgressNone(l, unit, mac, pod) // another node cannot be asked
	default:
		// An address that is about to come up here may still be in use on the node that had it.
		p.PodEgressRemote(l, unit, mac, pod, ip)
	}
}

// providePod notes a Pod, until it is gone. Without tunnels the status of its Egress may have to say that it is silent.
func (e *Egress) providePod(key string) {
	e.pods[key] = true
	for _, v6 := range []bool{false, true} {
		if e.env.Cfg.HasTunnel() {
			break
		}
		if eg, _, _ := e.effective(key, v6); eg != nil {
			e.status.changed(eg.Name)
		}
	}
}

// effective returns the Egress that decides a Pod's source address for a family: the oldest that
// selects it and has an address. The others wait.
func (e *Egress) effective(key string, v6 bool) (*v1beta1.Egress, netip.Addr, selection) {
	for _, eg := range e.sorted {
		ip := sourceFor(key, e.given[eg.Name], v6)
		if !ip.IsValid() {
			continue
		}
		if how := e.selects(eg, e.selectorOf(eg), key); how != notSelected {
			return eg, ip, how
		}
	}
	return nil, netip.Addr{}, notSelected
}

// sourceFor returns which of the addresses of an Egress is for a Pod: of several of one family always the same one, as
// long as it is there. It is invalid if there is none of the family.
func sourceFor(key string, ips []netip.Addr, v6 bool) (best netip.Addr) {
	most := uint64(0)
	for _, ip := range ips {
		if ip.Is6() != v6 {
			continue
		}
		if w := tables.Weight(key, ip.String()); !best.IsValid() || w > most {
			best, most = ip, w
		}
	}
	return best
}

// About returns the names of the Egresses for which a unit is there, sorted: those with the address of an
// Egress IP, and those that decide a Pod's source.
func (e *Egress) About(unit string) []string {
	var out []string
	if text, ok := strings.CutPrefix(unit, "egressip/"); ok {
		if ip, err := netip.ParseAddr(text); err == nil {
			out = slices.Clone(e.holders[ip])
		}
	} else if pod, ok := strings.CutPrefix(unit, "podegress/"); ok {
		for _, v6 := range []bool{false, true} {
			if eg, _, how := e.effective(pod, v6); how != notSelected {
				out = append(out, eg.Name)
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// leavesAs adds with which address the connections of a Pod's address leave.
func (e *Egress) leavesAs(l *pipeline.List, ip netip.Addr, src [2]netip.Addr) {
	as := src[0]
	if ip.Is6() {
		as = src[1]
	}
	pipeline.Add(l, &conntrack.Source{
		From: ip, As: as, Mark: pipeline.MarkMask, Answered: e.env.Cfg.Traffic == config.Hybrid, Except: e.isExempt,
	}, nil)
}

// isExempt reports whether no Egress applies to a destination: nodes, Services, and what the configuration names.
func (e *Egress) isExempt(to netip.Addr) bool {
	cfg := e.env.Cfg
	in := func(p netip.Prefix) bool { return p.Contains(to) }
	other := func(node string) bool { return node != cfg.NodeName }
	own, ok := cfg.Transport(to.Is6())
	return ok && to == own || slices.ContainsFunc(e.env.NodesAt(to), other) ||
		slices.ContainsFunc(cfg.ExceptCIDRs, in) || slices.ContainsFunc(cfg.ServiceCIDRs, in)
}

// sources returns the Egress IPs that a Pod is rendered to leave with.
func (e *Egress) sources(key string) (list []netip.Addr) {
	for _, s := range e.env.SandboxesOf(key) {
		for _, ip := range s.IPs {
			if c, ok := e.env.Store.Wanted(datapath.SourceKey(ip.Addr())).(*conntrack.Source); ok && c.As.IsValid() {
				list = append(list, c.As)
			}
		}
	}
	return list
}

// realisedPod has the neighbours known ahead that hold the Pod's Egress IPs, and again when one moved.
func (e *Egress) realisedPod(key string) {
	if len(e.env.SandboxesOf(key)) == 0 {
		delete(e.pods, key)
	}
	for _, ip := range e.sources(key) {
		e.resolveIP(ip)
	}
}

// resolveIP asks for an address that another node says it holds.
func (e *Egress) resolveIP(ip netip.Addr) {
	if e.isLocal(ip) || !e.env.Cfg.HasTunnel() {
		e.remote.Forget(ip)
		return
	}
	for _, name := range e.holders[ip] {
		if eg := e.env.Egresses[name]; eg != nil && eg.Status.EgressNode != "" {
			e.remote.Want(ip, eg.Status.EgressNode)
			return
		}
	}
}

// letGo is how long after the status names another holder the one before it is given to release an address. Until then
// both may reply to an ARP request for it.
const letGo = 500 * time.Millisecond

// holderChanged resolves the MACs of the Egress IPs that Pods of this node use, when another node has taken them. It
// does so at once, since a userspace switch may miss the gratuitous ARP, and again when only one node replies.
func (e *Egress) holderChanged(name string) {
	used := map[netip.Addr]bool{}
	for _, key := range e.env.PodsWithSandbox() {
		for _, ip := range e.sources(key) {
			used[ip] = true
		}
	}
	if !slices.ContainsFunc(e.given[name], func(ip netip.Addr) bool { return used[ip] }) {
		return
	}
	resolve := func() {
		for _, ip := range e.given[name] {
			if used[ip] {
				e.remote.Forget(ip)
				e.resolveIP(ip)
			}
		}
	}
	resolve()
	e.env.Clock.AfterFunc(letGo, boundary.Work, resolve)
}
