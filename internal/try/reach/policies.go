package reach

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/internal/try/policy"
)

// policing is what a cluster with policies needs besides.
type policing struct {
	policies *netpol.State // nil if there are none, or they are not enforced
	index    index
	// namesAddresses is set if a rule has networks or nodes among its peers.
	namesAddresses bool
	// These are caches.
	splitsAt  map[destination][]set
	addressed map[string]matching
	blocks    map[*netpol.Block]*cause
	doubts    map[string]*cause
	// byOwnPolicies is the cause where a client's NetworkPolicies do not allow its egress, and byOwnForeign where a
	// policy of another network plugin may decide it.
	byOwnPolicies, byOwnForeign *cause
	// underClusterNames are the Pods that have a rule for a name of the cluster itself.
	underClusterNames set
	// zones are the domains of the cluster that rules name. possibleZones are those of entries such as
	// *.svc.example.com, which may also be public.
	zones, possibleZones []string
	// podsByAddress is set if a connection between Pods is allowed by a network alone.
	podsByAddress bool
}

func (c *cluster) findPolicies() {
	c.policing = policing{splitsAt: map[destination][]set{}, addressed: map[string]matching{},
		blocks: map[*netpol.Block]*cause{}, doubts: map[string]*cause{}}
	if c.world.Options().NetworkPolicy == config.PolicyEnforce {
		c.policies = netpol.Read(c.world.Kube)
	}
	c.byOwnPolicies = ofClients(Blocked, "The client's own NetworkPolicies do not allow this egress",
		func(p *pod) *cause { return c.blockedBy(c.policies.Isolation(netpol.Egress, p.Pod)) })
	c.byOwnForeign = ofClients(Unknown, "A policy of another network plugin applies to the client, and may allow or "+
		"deny this", func(p *pod) *cause { return c.byForeign(p, policy.Egress) })
	c.indexPolicies()
	c.namesAddresses = slices.ContainsFunc(slices.Concat(c.rules(policy.Ingress), c.rules(policy.Egress)),
		func(r *policy.Rule) bool { return !r.Networks.IsEmpty() || len(r.Nodes) > 0 })
	c.findZones()
	c.findClusterNames()
}

// warn adds a warning, about a field of an object if the input has it.
func (c *cluster) warn(id, field, format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	where := ""
	if c.Plan != nil {
		where = c.Plan.Where(id, field)
	}
	c.addWarning(c.finding(Warning, id, field, text), where)
}

func (c *cluster) addWarning(f Finding, where string) {
	f.warning = where + f.Text
	c.t.Findings, c.t.Warnings = append(c.t.Findings, f), append(c.t.Warnings, f.warning)
}

func (c *cluster) finding(kind FindingKind, id, field, text string) Finding {
	f := Finding{Kind: kind, Text: text}
	if c.Plan != nil {
		f.File, f.Line = c.Plan.Place(id, field)
	}
	return f
}

// warnOfPolicies warns of the usual mistakes.
func (c *cluster) warnOfPolicies() {
	if c.policies == nil {
		return
	}
	if c.disagreements != nil {
		c.warn("", "", "the simulated switches and the computed policies disagree about %s. This is a bug in Towtank",
			some(c.disagreements))
	}
	c.warnOfDNS()
	var served []netpol.ServicePort
	for _, name := range sorted(c.serviceAt) {
		for _, sp := range c.serviceAt[name].ports {
			for _, b := range sp.backends() {
				if p := b.of.pods[0]; !p.kind.hostNetwork && c.tried(sp.Namespace) {
					served = append(served, netpol.ServicePort{Service: sp.id, Port: sp.port, Pod: p.Pod,
						Target: b.port.First})
				}
			}
		}
	}
	for _, m := range c.policies.Mistakes(c.Namespace, served) {
		c.warn(m.Policy, m.Field, "%s: %s: %s", m.Policy, m.Field, m.Text)
	}
	if c.Plan == nil {
		return
	}
	c.warnOfServiceAddresses()
	c.warnOfAPIServer()
	c.noteOnlyIPv4()
	for _, l := range c.lines {
		if l.kind == toWebhook && l.groups[0].verdict() == Blocked {
			c.warn(l.object, "", "the API server cannot call %s, unless its Pods happen to run on the API server's "+
				"node: %s",
				l.object, l.groups[0].why(nil)[0].text())
		}
	}
	if c.podsByAddress {
		c.t.Assumed = append(c.t.Assumed, "an ipBlock or a network matches the addresses of Pods, too, and some "+
			"connections between Pods are allowed by that alone; Cilium does not match Pods that way")
	}
}

// ownResolver reports whether a workload does not use the cluster's DNS.
func (c *cluster) ownResolver(w *workload) (servers []netip.Addr, own bool) {
	if c.Plan == nil {
		return nil, false
	}
	return ofPod(c.Plan.Resolvers, w.clients[0])
}

// ofPod returns what a map of a plan has for a Pod, or else for its controller.
func ofPod[T any](m map[string]T, p *pod) (value T, found bool) {
	if p.Pod == nil || len(m) == 0 {
		return value, false
	}
	if value, found = m["Pod "+p.name]; !found {
		value, found = m[p.object()]
	}
	return value, found
}

// warnOfAPIServer warns of workloads that have a role in the API, and that policies keep from the API server.
func (c *cluster) warnOfAPIServer() {
	i := slices.IndexFunc(c.lines, func(l *line) bool { return l.kind == toAPIServer })
	if i < 0 {
		return
	}
	var cutOff, blocking []string
	for _, w := range c.dialling {
		bound, _ := ofPod(c.Plan.Bound, w.clients[0])
		if o := c.lines[i].of(w.client); bound && w.rank() == 0 && o.verdict() == Blocked {
			cutOff = append(cutOff, w.id)
			for _, why := range o.why(w.client) {
				blocking = union(blocking, why.policies...)
			}
		}
	}
	if len(blocking) > 0 {
		c.warn(blocking[0], "", "the API server is cut off for workloads whose service accounts have a role: %s. It "+
			"is blocked by %s", some(cutOff), some(blocking))
	}
}

// noteOnlyIPv4 notes that IPv6 was not tested, if a policy denies all of IPv4 and leaves IPv6 open.
func (c *cluster) noteOnlyIPv4() {
	var ids []string
	for _, p := range c.index.all {
		denies := func(all netip.Prefix) bool {
			isAll := func(b policy.Block) bool { return b.CIDR == all }
			return slices.ContainsFunc(p.Rules[policy.Egress],
				func(r *policy.Rule) bool {
					return r.Action == policy.Deny && slices.ContainsFunc(r.Networks.Blocks, isAll)
				})
		}
		if !c.world.Options().V6 && denies(policy.Everywhere[0]) && !denies(policy.Everywhere[1]) {
			ids = append(ids, p.ID)
		}
	}
	if ids != nil {
		c.t.Assumed = append(c.t.Assumed, "the cluster has no IPv6, so only IPv4 was tested; the Deny for "+
			"0.0.0.0/0 in "+some(ids)+" does not cover ::/0")
	}
}

func (c *cluster) warnOfDNS() {
	var blocks []*netpol.Block
	cutOff, withoutDNS := map[*netpol.Block][]string{}, c.policies.WithoutDNS()
	for _, w := range c.dialling {
		p := w.clients[0]
		if w.rank() > 0 {
			continue
		}
		if servers, own := c.ownResolver(w); own {
			c.warnOfResolvers(p, servers)
		} else if p.Pod != nil {
			if block := withoutDNS(p.Pod); block != nil {
				blocks, cutOff[block] = union(blocks, block), append(cutOff[block], w.id)
			}
		}
	}
	for _, block := range blocks {
		text := fmt.Sprintf("DNS is cut off for %s: %s. Allow port 53, UDP and TCP, of the Pods with k8s-app=kube-dns "+
			"in namespace kube-system", some(cutOff[block]), block.Text)
		c.addWarning(c.finding(Warning, append(block.Policies, "")[0], "", text), "")
	}
}

// warnOfResolvers warns if a Pod may reach none of the name servers that it is configured to use.
func (c *cluster) warnOfResolvers(p *pod, servers []netip.Addr) {
	var block *netpol.Block
	for _, server := range servers {
		if p.kind.hostNetwork || server.IsLoopback() || c.isServiceAddress(server) {
			return
		}
		query := netpol.Connection{From: netpol.End{Addr: p.addresses[0], Pod: p.name}, To: c.policies.EndAt(server),
			Proto: corev1.ProtocolUDP, Port: 53}
		if block = c.policies.Block(netpol.Egress, query); block == nil {
			return
		}
	}
	if block != nil {
		c.warn(p.of.id, "", "DNS is cut off for %s, which uses the name server %s: %s", p.of.id, servers[0], block.Text)
	}
}

// warnOfServiceAddresses warns of egress rules that name the ClusterIP of the API server.
func (c *cluster) warnOfServiceAddresses() {
	for _, p := range c.index.all {
		for i, r := range p.Rules[policy.Egress] {
			for _, b := range r.Networks.Blocks {
				if b.CIDR.IsSingleIP() && slices.Contains(c.apiServiceIPs(), b.CIDR.Addr()) {
					field := fmt.Sprintf("spec.egress[%d]", i)
					c.warn(p.ID, field, "%s: %s: %s is the ClusterIP of the API server. Policies see the address and "+
						"port of its endpoints instead: kubectl get endpointslices kubernetes", p.ID, field,
						b.CIDR.Addr())
				}
			}
		}
	}
}

// warnOfNeeds warns where a container is configured to dial a Service, and a policy blocks that or the port is wrong.
func (c *cluster) warnOfNeeds() {
	if c.Plan == nil {
		return
	}
	of := map[string]*workload{}
	for _, w := range c.dialling {
		for _, p := range w.pods {
			of[p.object()], of["Pod "+p.name] = w, w
		}
	}
	told := map[string]bool{}
	for _, need := range c.Plan.Needs {
		w, svc := of[need.Of], c.serviceAt[need.Namespace+"/"+need.Service]
		if w == nil || svc == nil {
			continue
		}
		var blocking []string
		lines := svc.needed(need.Port)
		for _, l := range lines {
			o := l.of(w.client)
			if need.Port != 0 || len(lines) == 1 {
				l.needing.add(w.client.index)
			}
			if o.verdict() != Blocked {
				if o != nil && need.Port == 0 { // any of its ports will do
					blocking = nil
					break
				}
				continue
			}
			for _, why := range o.why(w.client) {
				blocking = union(blocking, why.policies...)
			}
		}
		dialled := need.Service
		if need.Namespace != w.pods[0].Namespace {
			dialled += "." + need.Namespace
		}
		if need.Port != 0 {
			dialled += fmt.Sprint(":", need.Port)
		}
		if told[w.id+" "+dialled] {
			continue
		}
		if len(lines) == 0 && need.Port != 0 && len(svc.lines) > 0 && svc.lines[0].port.Protocol != "" {
			told[w.id+" "+dialled] = true
			c.warn(need.Of, need.Field, "%s is configured to dial %s (%s), but %s has no such port", w.id, dialled,
				need.Source, svc.id)
		}
		if len(blocking) > 0 {
			told[w.id+" "+dialled] = true
			verb := map[bool]string{false: "block", true: "blocks"}[len(blocking) == 1]
			c.warn(need.Of, need.Field, "%s is configured to dial %s (%s), which %s %s", w.id, dialled, need.Source,
				strings.Join(blocking, " and "), verb)
		}
	}
}

// needed returns the lines that a client of a Service uses if it dials a port, or any for 0. The name of a headless
// Service leads to the Pods themselves.
func (svc *service) needed(port int) (out []*line) {
	lines := svc.lines
	if len(lines) == 1 && lines[0].port.Protocol == "" {
		lines = nil
		for _, b := range svc.lines[0].backends {
			lines = append(lines, b.of.lines...)
		}
	}
	for _, l := range lines {
		isPort := int(l.port.First) <= port && port <= int(l.port.Last) && !l.unmentioned
		if port == 0 && !l.undeclared || port != 0 && isPort {
			out = append(out, l)
		}
	}
	return out
}
