package reach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/policy"
)

type comparison struct {
	before, after *cluster
	*edits
	// earlier has, by the index of a client of the newer cluster, the same client of the older one, or nil.
	earlier []*client
	// staying are the workloads of the input that both have, and retouched those whose policies of another network
	// plugin differ.
	staying, retouched set
	was, is            []*outcome
	out                []Change
	// changed has the clients of which a change at a workload was noted.
	changed map[string]set
	merged  map[string]int // the index in out, by what a change says
}

// compare says who loses or gains a connection from one cluster to the other, or is seen with another address.
func compare(before, after *cluster) *Changes {
	c := &comparison{before: before, after: after, edits: findEdits(before, after), merged: map[string]int{},
		changed: map[string]set{}}
	c.pairClients()
	for _, l := range after.lines {
		c.line(before.lineByID()[l.id], l)
	}
	for _, l := range before.lines {
		if after.lineByID()[l.id] == nil {
			c.line(l, nil)
		}
	}
	order := []string{Lost, Broken, Unsure, Address, Gained}
	rank := func(change Change) int {
		if change.Expected {
			return len(order)
		}
		return slices.Index(order, change.What)
	}
	slices.SortStableFunc(c.out, func(a, b Change) int { return rank(a) - rank(b) })
	after.check(before)
	t := after.t
	out := &Changes{OK: len(t.Unmet) == 0, Changes: append([]Change{}, c.out...), Unmet: t.Unmet, Left: t.Left,
		Assumed: t.Assumed, Warnings: t.Warnings}
	out.old, out.table = map[string]bool{}, t
	for _, text := range before.t.Assumed {
		out.old[text] = true
	}
	for _, f := range before.t.Findings {
		out.old[f.Text] = true
	}
	for _, f := range t.Findings {
		if f.Kind == Warning && !out.old[f.Text] {
			out.newWarnings = append(out.newWarnings, f.warning)
		}
	}
	said := map[string]bool{}
	for i := range out.Changes {
		change := &out.Changes[i]
		c.nameClients(change)
		key := func(l *line) string { return fmt.Sprint(l.id, change.Label(), change.who, change.Reasons) }
		said[key(change.line)] = true
		change.echo = slices.ContainsFunc(change.line.services, func(s *line) bool { return said[key(s)] })
		kind := OtherChange
		if change.fails() {
			out.OK, kind = false, Loss
		}
		if !change.echo {
			change.finding = c.place(kind, change)
			out.Findings = append(out.Findings, change.finding)
		}
	}
	out.Findings = append(out.Findings,
		slices.DeleteFunc(slices.Clone(t.Findings), func(f Finding) bool { return f.Kind == Failure })...)
	t.Map = after.graph(after.arrows(), out.Changes)
	t.Map.Compared = true
	for i := range t.Map.Nodes {
		switch n := &t.Map.Nodes[i]; {
		case n.Kind != workloadNode || before.hasNode(n.ID) == after.hasNode(n.ID):
		case after.hasNode(n.ID):
			n.Change = Gained
		default:
			n.Change = Lost
		}
	}
	return out
}

// hasNode reports whether a cluster has the workload or the object that a node of a map stands for.
func (c *cluster) hasNode(id string) bool {
	if c.nodeIDs == nil {
		c.nodeIDs = map[string]bool{}
		for _, w := range c.workloads {
			c.nodeIDs[w.name] = true
		}
		for _, l := range c.lines {
			c.nodeIDs[l.object] = true
		}
	}
	return c.nodeIDs[id]
}

// pairClients finds each client of the newer cluster in the older one. Clients that are no Pods are never gone.
func (c *comparison) pairClients() {
	for _, old := range c.before.clients {
		if old.workload == nil && c.after.clientByID[old.id] == nil {
			same := *old
			c.after.addClient(&same)
		}
	}
	for _, from := range c.after.clients {
		old := c.before.clientByID[from.id]
		if c.earlier = append(c.earlier, old); old == nil || from.workload == nil {
			continue
		}
		if from.kind == fromWorkload {
			c.staying.add(from.index)
		}
		for _, p := range slices.Concat(old.workload.clients, from.workload.clients) {
			for _, f := range p.policies(policy.Egress) {
				if f.Tier == policy.Foreign && c.how[f.ID] != "" {
					c.retouched.add(from.index)
				}
			}
		}
	}
	// A workload that takes the place of another behind a Service is the same client under a new name.
	for _, is := range c.after.lines {
		was := c.before.lineByID()[is.id]
		if is.kind != toService || was == nil || len(was.backends) != 1 || len(is.backends) != 1 {
			continue
		}
		old, now := was.backends[0].of.client, is.backends[0].of.client
		if old != nil && now != nil && c.earlier[now.index] == nil && c.after.clientByID[old.id] == nil {
			c.earlier[now.index] = old
			c.staying.add(now.index)
		}
	}
}

// pair is what two clusters say of the same connections.
type pair struct {
	// needed is set if the client is configured to dial the target, or that is the DNS.
	needed                    bool
	was, is                   *outcome
	outside, retouched, isNew bool
	expected                  bool
	// absent is set if the client or the target is a class of absent Pods.
	absent bool
}

// line compares the facts about a port of a target. One of the two lines may be nil.
func (c *comparison) line(was, is *line) {
	there := cmp.Or(is, was)
	alone := was == nil || is == nil
	if alone && (there.guessed() || there.isElsewhere()) {
		return
	}
	// Ports that nothing mentions are news only if the rules of a workload open or close them, and nothing else.
	if there.unmentioned && !(was.workload.isGuarded() && is.workload.isGuarded()) {
		return
	}
	// A Service that stays speaks for the ports of its Pods, which come and go with their workloads.
	var speaker, successor *line
	for _, s := range there.services {
		if old, now := c.before.lineByID()[s.id], c.after.lineByID()[s.id]; alone && s.port.Protocol != "" &&
			old != nil && now != nil {
			speaker, successor = s, map[bool]*line{true: now, false: old}[is == nil].pods()
		}
	}
	if speaker != nil && is == nil {
		c.was, c.is = c.before.spread(was, c.was), c.after.spread(successor, c.is)
	} else if speaker != nil {
		c.was, c.is = c.before.spread(successor, c.was), c.after.spread(is, c.is)
	} else {
		c.was, c.is = c.before.spread(was, c.was), c.after.spread(is, c.is)
	}
	var pairs []pair
	clients, last := map[pair]*set{}, pair{}
	var members *set
	excuse := c.after.Expect.excuser(was, is)
	for _, from := range c.after.clients {
		p, ok := c.pairOf(from, was, is)
		switch {
		case !ok, there.unmentioned && c.changed[there.workload.name].has(from.index):
			continue
		case speaker != nil && from.workload != nil:
			continue
		case speaker != nil && from.kind == fromNetwork && successor != nil && was == nil:
			continue // the line that is gone is compared with this one
		}
		if p.expected = excuse != nil && excuse(from, p.is); members == nil || p != last {
			if members, last = clients[p], p; members == nil {
				members = &set{}
				clients[p], pairs = members, append(pairs, p)
			}
		}
		members.add(from.index)
	}
	for _, p := range pairs {
		what := c.classify(p, there)
		if what == Lost && is == nil && !p.outside && c.changesKind(was) {
			what = Unsure
		}
		if what != "" && there.workload != nil {
			c.changed[there.workload.name] = c.changed[there.workload.name].or(*clients[p])
		}
		if what != "" {
			c.note(what, p, *clients[p], was, is)
		}
	}
	if !alone {
		c.doors(was, is)
	}
}

// pairOf returns what both clusters say of a client and a line, and reports whether that is worth comparing.
func (c *comparison) pairOf(from *client, was, is *line) (pair, bool) {
	there, old := cmp.Or(is, was), c.earlier[from.index]
	p := pair{is: c.is[from.index], outside: from.workload == nil, retouched: c.retouched.has(from.index),
		isNew: old == nil && from.workload != nil}
	p.absent = from.kind == fromAbsent || there.workload.isAbsent()
	p.needed = is != nil && from.kind == fromWorkload &&
		(is.needing.has(from.index) || is.workload != nil && is.workload.name == dnsID && is.port.Protocol == "UDP")
	if old != nil {
		p.was = c.was[old.index]
	}
	// If no workload stays, a new one stands for whoever dialled a target that is gone or broken.
	if c.staying.empty() && from.index == c.after.given.first() && was != nil && (is == nil || p.is.isBroken()) {
		for i := range c.before.given.all() {
			if c.was[i].level() > p.was.level() {
				p.was, p.isNew = c.was[i], false
			}
		}
	}
	switch self := from.workload != nil && there.workload != nil && from.id == there.workload.name; {
	case p.absent:
		return p, p.is != nil && !p.is.broken && (p.was != nil || was == nil && from.isElsewhere())
	case from.workload.isTwin(), there.workload.isTwin():
		return p, false
	case p.was == nil && p.is == nil, p.isNew && there.guessed(), self && (p.was == nil || p.is == nil),
		there.isElsewhere() && (p.was.isBroken() || p.is.isBroken()):
		return p, false
	case was == nil && c.before.agreesWithoutFamily(old, is, p.is),
		is == nil && c.after.agreesWithoutFamily(from, was, p.was):
		return p, len(c.nodes) > 0
	case from.kind == fromNetwork && there.kind == toService: // a network that no rule names is like all others
		p.was, p.is = cmp.Or(p.was, was.of(c.before.anybody)), cmp.Or(p.is, is.of(c.after.anybody))
	case there.workload != nil && there.workload.name == dnsID && from.workload != nil:
		_, own := c.after.ownResolver(from.workload)
		return p, !own
	}
	return p, true
}

// agreesWithoutFamily reports whether a cluster lacks the IP family of another cluster's line, and its policies would
// let a client through as the other's do. A simulation gets IPv6 as soon as a policy names an IPv6 network.
func (c *cluster) agreesWithoutFamily(from *client, l *line, o *outcome) bool {
	if l.region == nil || l.domain != nil || from == nil || from.workload == nil || o.level() != allWays ||
		c.outside.Addr(l.region.addr.Is6()).IsValid() {
		return false
	}
	return !slices.ContainsFunc(from.workload.clients,
		func(p *pod) bool { return !c.allowedByAddress(p, l.region.addr, l.dialled) })
}

// pods returns the line of the first Pods that a Service leads to, or nil.
func (l *line) pods() *line {
	for _, b := range l.backends {
		for _, direct := range b.of.lines {
			if direct.port == b.port {
				return direct
			}
		}
	}
	return nil
}

// changesKind reports whether a Service stays, but gets or loses its ClusterIP. Then clients that use its name dial
// another address, and perhaps another port.
func (c *comparison) changesKind(was *line) bool {
	now := c.after.serviceAt[was.name]
	return was.kind == toService && now != nil && len(now.lines) > 0 &&
		(now.lines[0].port.Protocol == "") != (was.port.Protocol == "") &&
		!now.lines[0].where(func(o *outcome) bool { return o.level() >= someWays }).empty()
}

// sign is the cell of an outcome without the numbers of its reasons, which are those of one table.
func (o *outcome) sign() string {
	cell := Cell{Verdict: o.verdict()}
	switch {
	case o.level() == absent:
	case cell.Verdict == None: // the name of a Service without an address
		cell.Verdict = Reached
	case cell.Verdict != Unknown && o.failed > 0 && o.failed < o.tried:
		cell.Failed, cell.Of = o.failed, o.tried
	}
	cell.write(nil)
	return cell.Text
}

// address says how a client is seen.
func (o *outcome) address() string {
	if seen := o.seenAs(); !strings.Contains(seen, " from pool ") {
		return seen
	}
	return fmt.Sprintf("%s (%s)", some(o.as), o.seenAs())
}

// mostExplained is for how many clients of one change their own policies and objects are looked at.
const mostExplained = 20

// note adds a change of some clients.
func (c *comparison) note(what string, p pair, clients set, was, is *line) {
	there := cmp.Or(is, was)
	change := Change{What: what, To: there.target, Before: p.was.sign(), After: p.is.sign(), line: there,
		clients: clients, newClients: p.isNew, Expected: p.expected && what == Lost, target: there.target}
	if what == Address {
		change.Before, change.After = p.was.address(), p.is.address()
	} else if change.target += there.detail(); there.kind != toService {
		if change.Port = there.port.String(); there.region != nil && there.region.network.Bits() > 0 {
			change.Network = there.region.network.String()
		}
	}
	var policies, ofTarget, ofClient []string
	var why []*cause
	n := 0
	for i := range clients.all() {
		if n++; n > mostExplained {
			break
		}
		from, old := c.after.clients[i], c.earlier[i]
		if ofClient = append(ofClient, from.related...); old != nil {
			ofClient = append(ofClient, old.related...)
		}
		why = union(why, p.is.why(from)...)
		for _, earlier := range p.was.why(old) {
			policies = union(policies, earlier.policies...)
		}
	}
	for _, now := range why {
		policies = union(policies, now.policies...)
	}
	if what != Gained && what != Address {
		change.Reasons = c.after.explain(why)
	}
	if what == Unsure && !p.is.doubtful() && p.was.doubtful() {
		change.Reasons = append(change.Reasons, c.before.explain(p.was.why(c.earlier[clients.first()]))...)
	} else if what == Unsure && p.absent && !p.is.doubtful() {
		change.Reasons = append(change.Reasons, "The input has no such Pod, so the connection may be unused.")
	} else if what == Unsure && there.guessed() && !p.is.doubtful() {
		change.Reasons = append(change.Reasons, "The Pods do not declare such a port, so it may be unused.")
	} else if what == Unsure && is == nil && c.changesKind(was) {
		change.Reasons = append(change.Reasons, "The Service gets or loses its ClusterIP, so its name leads to other "+
			"addresses. Without a ClusterIP, clients must use the port of the Pods.")
	}
	for _, l := range []*line{was, is} {
		if l != nil {
			ofTarget = append(ofTarget, l.related...)
		}
	}
	byPolicy := len(policies) > 0 || p.was.doubtful() || p.is.doubtful()
	if p.isNew {
		byPolicy, ofTarget = false, nil
	}
	change.edited = c.causes(byPolicy, policies, ofTarget, ofClient)
	c.add(change, p.outside || p.absent)
}

// add adds a change, or its clients to one that says the same. Clients that are apart are not listed with workloads.
func (c *comparison) add(change Change, apart bool) {
	change.Causes = []string{}
	for _, id := range change.edited {
		change.Causes = append(change.Causes, c.how[id])
	}
	key := fmt.Sprint(change.What, change.target, change.Before, change.After, change.Reasons,
		change.edited[:min(len(change.edited), mostExplained)], change.Expected, change.newClients, apart)
	if i, known := c.merged[key]; known {
		c.out[i].clients = c.out[i].clients.or(change.clients)
		return
	}
	c.merged[key], c.out = len(c.out), append(c.out, change)
}

// doors notes the addresses and ports at which the manifests expose a target that stays exposed, and that come or go.
func (c *comparison) doors(was, is *line) {
	if len(was.doors)+len(is.doors) == 0 {
		return
	}
	var clients set
	for _, from := range c.after.clients {
		if from.workload == nil && was.of(c.earlier[from.index]).level() >= someWays &&
			is.of(from).level() >= someWays {
			clients.add(from.index)
		}
	}
	excuse := c.after.Expect.excuser(was, is)
	for _, door := range keysOf(was.doors, is.doors) {
		change := Change{What: Lost, To: is.target + " at " + door, Before: "✓", After: "-", line: is, clients: clients,
			edited: c.causes(false, nil, slices.Concat(was.related, is.related), nil)}
		switch change.target = change.To; {
		case clients.empty() || slices.Contains(was.doors, door) == slices.Contains(is.doors, door):
			continue
		case slices.Contains(is.doors, door):
			change.What, change.Before, change.After = Gained, "-", "✓"
		default:
			change.Expected = excuse != nil && excuse(c.after.clients[clients.first()], nil)
		}
		c.add(change, true)
	}
}

func keysOf(a, b []string) []string { return union(slices.Clone(a), b...) }

// nameClients fills in the clients of a change. No name is left out, but every workload has one name.
func (c *comparison) nameClients(change *Change) {
	with := change.clients
	if self := change.line.workload; self != nil && c.after.clientByID[self.name] != nil {
		with = with.or(setOf(c.after.clientByID[self.name].index))
	}
	given := change.clients.and(c.after.given)
	change.All = given.len() > 1 && c.staying.len() > 1 && c.staying.without(with).empty()
	var names []string
	if change.All {
		names = append(names, fmt.Sprintf("all %d workloads", given.len()))
	}
	crowd := c.after.crowdOf(change.clients, nil)
	for _, namespace := range crowd.namespaces {
		if !change.All {
			names = append(names, "every workload in "+namespace)
		}
	}
	if crowd.all && !change.All {
		names = append(names, "every workload")
	}
	for _, from := range crowd.others {
		if !change.All || from.kind != fromWorkload {
			names = append(names, from.title)
		}
	}
	for i := range change.clients.all() {
		change.From = append(change.From, c.after.clients[i].title)
	}
	change.who = strings.Join(names, ", ")
}

// place puts a change beside the first of its causes that the newer input has, or else beside its target.
func (c *comparison) place(kind FindingKind, change *Change) (f Finding) {
	text := change.sentences()
	for _, id := range append(slices.Clip(change.edited[:min(len(change.edited), mostExplained)]), change.line.object) {
		if f = c.after.finding(kind, id, c.field[id], text); f.File != "" {
			break
		}
	}
	return f
}
