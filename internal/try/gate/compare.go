package gate

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// comparison holds the state of one call of Compare.
type comparison struct {
	before, after *facts.Facts
	expect        *expect.Expectations
	*edits
	// earlier has, by the index of a client of the newer cluster, the same client of the older one, or nil.
	earlier []*model.Client
	// inBoth has the workloads of the input that both clusters have. foreignChanged has the clients to which a changed
	// egress policy of another network plugin applies.
	inBoth, foreignChanged bitset.Set
	was, is                []*facts.Outcome
	out                    []Change
	// changed has, by workload name, the clients for which a change at that workload was recorded.
	changed  map[string]bitset.Set
	replaced map[replacement]bool
	merged   map[string]int // the index in out, by the content of the change
}

// Compare returns the connections that are lost, gained or otherwise changed between the older and the newer cluster.
// Unexpected losses come first. The expectations x decide which losses are intended, and may be nil.
func Compare(before, after *facts.Facts, x *expect.Expectations) []Change {
	c := &comparison{before: before, after: after, expect: x, edits: findEdits(before, after),
		merged: map[string]int{}, changed: map[string]bitset.Set{}, replaced: findReplacements(before, after)}
	c.pairClients()
	for _, l := range after.Lines {
		c.compareLine(before.ByID[l.ID], l)
	}
	for _, l := range before.Lines {
		if after.ByID[l.ID] == nil {
			c.compareLine(l, nil)
		}
	}
	order := []string{Lost, Rerouted, Broken, Unsure, Address, Gained}
	rank := func(change Change) int {
		if change.Expected {
			return len(order)
		}
		return slices.Index(order, change.What)
	}
	slices.SortStableFunc(c.out, func(a, b Change) int { return rank(a) - rank(b) })
	reported := map[string]bool{}
	for i := range c.out {
		change := &c.out[i]
		c.nameClients(change)
		key := func(l *facts.Line) string { return fmt.Sprint(l.ID, change.Label(), change.Who, change.Reasons) }
		reported[key(change.Line)] = true
		change.IsDuplicate = slices.ContainsFunc(change.Line.Services, func(s *facts.Line) bool {
			return reported[key(s)]
		})
		c.locateChange(change)
	}
	return c.out
}

// pairClients finds the counterpart in the older cluster for each client of the newer cluster, and stores it in
// c.earlier. It also records which workloads both clusters have (c.inBoth), and which clients have an edited egress
// policy that Towtank cannot evaluate (c.foreignChanged).
func (c *comparison) pairClients() {
	for _, from := range c.after.Clients {
		old := runningClient(c.before, from.ID)
		c.earlier = append(c.earlier, old)
		if old == nil || from.Workload == nil {
			continue
		}
		if from.Kind == model.FromWorkload {
			c.inBoth.Add(from.Index)
		}
		for _, p := range slices.Concat(old.Workload.Clients, from.Workload.Clients) {
			for _, f := range p.Policies(policy.Egress) {
				if f.Tier == policy.Foreign && c.summary[f.ID] != "" {
					c.foreignChanged.Add(from.Index)
				}
			}
		}
	}
	// A workload that takes the place of another behind a Service is the same client under a new name.
	for _, is := range c.after.Lines {
		was := c.before.ByID[is.ID]
		if is.Kind != facts.ToService || was == nil || len(was.Backends) != 1 || len(is.Backends) != 1 {
			continue
		}
		old := was.Backends[0].Of.Client
		now := is.Backends[0].Of.Client
		if old != nil && now != nil && c.earlier[now.Index] == nil && runningClient(c.after, old.ID) == nil {
			c.earlier[now.Index] = old
			c.inBoth.Add(now.Index)
		}
	}
}

// runningClient returns the client with the given ID. It returns nil if f has no such client, or if the client is a
// workload without replicas.
func runningClient(f *facts.Facts, id string) *model.Client {
	if c := f.ClientByID[id]; c != nil && !c.Workload.IsIdle() {
		return c
	}
	return nil
}

// outcomePair holds two outcomes of one client's connections to one target: the field "was" for the older of two
// compared clusters, and the field "is" for the newer one.
type outcomePair struct {
	// needed is set if the client is configured to use the target, or if the target is the cluster's DNS.
	needed                         bool
	was, is                        *facts.Outcome
	outside, foreignChanged, isNew bool
	expected                       bool
	// absent is set if the client or the target is a class of absent Pods.
	absent bool
	// replaced is set if the client or the target was assumed for a selector that is now corrected.
	replaced bool
}

// compareLine records the changes at one port of one target. oldLine and newLine hold the results for that port in the
// older and the newer cluster. One of them is nil if only one cluster has the port.
func (c *comparison) compareLine(oldLine, newLine *facts.Line) {
	l := cmp.Or(newLine, oldLine)
	alone := oldLine == nil || newLine == nil
	if (alone && (l.IsPortGuessed() || l.IsElsewhere())) || l.Workload.IsIdle() {
		return
	}
	// Ports that nothing mentions are compared only if ingress policies select the workload in both clusters.
	if l.Unmentioned && !(oldLine.Workload.HasIngressPolicy() && newLine.Workload.HasIngressPolicy()) {
		return
	}
	// If Pods come or go behind a Service that both clusters have, the Service's Line reports the change for them.
	service, successor := c.commonService(oldLine, newLine)
	if service != nil && newLine == nil {
		c.was, c.is = c.before.OutcomesByClient(oldLine, c.was), c.after.OutcomesByClient(successor, c.is)
	} else if service != nil {
		c.was, c.is = c.before.OutcomesByClient(successor, c.was), c.after.OutcomesByClient(newLine, c.is)
	} else {
		c.was, c.is = c.before.OutcomesByClient(oldLine, c.was), c.after.OutcomesByClient(newLine, c.is)
	}
	var pairs []outcomePair
	clients := map[outcomePair]*bitset.Set{}
	last := outcomePair{}
	var members *bitset.Set
	acceptsLoss := c.expect.LossAcceptor(oldLine, newLine)
	for _, from := range c.after.Clients {
		p, ok := c.pairOf(from, oldLine, newLine)
		switch {
		case !ok, l.Unmentioned && c.changed[l.Workload.Name].Has(from.Index):
			continue
		case service != nil && from.Workload != nil:
			continue
		case service != nil && from.Kind == model.FromNetwork && successor != nil && oldLine == nil:
			continue // the line that is gone is compared with this one
		}
		p.expected = acceptsLoss != nil && acceptsLoss(from, p.is)
		if members == nil || p != last {
			members = clients[p]
			last = p
			if members == nil {
				members = &bitset.Set{}
				clients[p], pairs = members, append(pairs, p)
			}
		}
		members.Add(from.Index)
	}
	for _, p := range pairs {
		c.comparePair(p, *clients[p], oldLine, newLine)
	}
	if !alone {
		c.compareExposures(oldLine, newLine)
		c.compareRouting(oldLine, newLine)
	}
}

// commonService handles a workload port that only one of the two compared clusters has. It finds a Service that leads
// to the port, and the port to which the same Service leads in the other cluster. oldLine and newLine hold the results
// for the workload port in the older and the newer cluster, so one of them is nil. If both are set, both results are
// nil.
//
// The result "service" is the Service port, which must exist in both clusters. The result "successor" is the workload
// port behind it in the other cluster. Either result may be nil.
func (c *comparison) commonService(oldLine, newLine *facts.Line) (service, successor *facts.Line) {
	if oldLine != nil && newLine != nil {
		return nil, nil
	}
	for _, s := range cmp.Or(newLine, oldLine).Services {
		old := c.before.ByID[s.ID]
		now := c.after.ByID[s.ID]
		if s.Port.Protocol == "" || old == nil || now == nil {
			continue
		}
		service = s
		successor = podsLine(c.before, old)
		if newLine == nil {
			successor = podsLine(c.after, now)
		}
	}
	return service, successor
}

// comparePair records a Change for the given clients if their connections to one target port have changed, according to
// classify. The pair p holds the old and the new outcome, which all these clients share. oldLine and newLine hold the
// port's results in the older and the newer cluster.
func (c *comparison) comparePair(p outcomePair, clients bitset.Set, oldLine, newLine *facts.Line) {
	l := cmp.Or(newLine, oldLine)
	what := c.classify(p, l)
	if what == Lost && newLine == nil && !p.outside && c.changesKind(oldLine) {
		what = Unsure
	}
	if what == "" {
		return
	}
	if l.Workload != nil {
		c.changed[l.Workload.Name] = c.changed[l.Workload.Name].Or(clients)
	}
	c.recordChange(what, p, clients, oldLine, newLine)
}

// newPair returns the old and the new outcome of the connections from the client "from" to one target port. The client
// belongs to the newer cluster. oldLine and newLine hold the port's results in the older and the newer cluster. The
// caller must have stored the old outcomes of all clients in c.was, and their new outcomes in c.is.
func (c *comparison) newPair(from *model.Client, oldLine, newLine *facts.Line) outcomePair {
	l := cmp.Or(newLine, oldLine)
	old := c.earlier[from.Index]
	p := outcomePair{
		is:             c.is[from.Index],
		outside:        from.Workload == nil,
		foreignChanged: c.foreignChanged.Has(from.Index),
		isNew:          old == nil && from.Workload != nil,
		absent:         from.Kind == model.FromAbsent || l.Workload.IsAbsent(),
	}
	if newLine != nil && from.Kind == model.FromWorkload {
		isDNS := newLine.Workload != nil && newLine.Workload.Name == model.DNSID && newLine.Port.Protocol == "UDP"
		p.needed = newLine.Needing.Has(from.Index) || isDNS
	}
	if old != nil {
		p.was = c.was[old.Index]
	}
	p.replaced = len(c.replaced) > 0 && p.is.Level() < p.was.Level() && c.isReplaced(from, l)
	// If no workload is in both clusters, the first new one represents the former clients of a target that is gone or
	// broken.
	if c.inBoth.Empty() && from.Index == c.after.Given.First() && oldLine != nil &&
		(newLine == nil || p.is.IsBroken()) {
		for i := range c.before.Given.All() {
			if c.was[i].Level() > p.was.Level() {
				p.was = c.was[i]
				p.isNew = false
			}
		}
	}
	return p
}

// pairOf returns the outcomes of one client at one target port, in the older and the newer cluster. oldLine and newLine
// hold the port's results in these clusters. The second result is false if the outcomes should not be compared, for
// example because the client has no replicas.
func (c *comparison) pairOf(from *model.Client, oldLine, newLine *facts.Line) (outcomePair, bool) {
	l := cmp.Or(newLine, oldLine)
	old := c.earlier[from.Index]
	p := c.newPair(from, oldLine, newLine)
	switch self := from.Workload != nil && l.Workload != nil && from.ID == l.Workload.Name; {
	case from.Workload.IsIdle(), from.Kind == model.FromRouted: // these matter only for expectations
		return p, false
	case p.absent:
		return p, p.is != nil && !p.is.Broken && (p.was != nil || (oldLine == nil && from.IsElsewhere()))
	case from.Workload.IsPlaceholder(), l.Workload.IsPlaceholder():
		return p, false
	case p.isNew && !p.needed && p.is.IsBroken() && oldLine != nil && c.wasBroken(oldLine):
		return p, false // the new client does not use it, and is not why it fails
	case p.was == nil && p.is == nil, p.isNew && l.IsPortGuessed(), self && (p.was == nil || p.is == nil),
		l.IsElsewhere() && (p.was.IsBroken() || p.is.IsBroken()):
		return p, false
	case oldLine == nil && agreesWithoutFamily(c.before, old, newLine, p.is),
		newLine == nil && agreesWithoutFamily(c.after, from, oldLine, p.was):
		return p, len(c.nodes) > 0
	case from.Kind == model.FromNetwork &&
		l.Kind == facts.ToService: // a network that no rule names is like all others
		p.was, p.is = cmp.Or(p.was, oldLine.Of(c.before.OutsideClient)), cmp.Or(p.is, newLine.Of(c.after.OutsideClient))
	case l.Workload != nil && l.Workload.Name == model.DNSID && from.Workload != nil:
		_, own := c.after.OwnResolver(from.Workload)
		return p, !own
	}
	return p, true
}

// wasBroken reports whether the target port l of the older cluster was broken for all workloads. Broken means that
// connections fail for a reason other than a policy.
func (c *comparison) wasBroken(l *facts.Line) bool {
	return !l.Where((*facts.Outcome).IsBroken).Empty() &&
		l.Where(func(o *facts.Outcome) bool { return !o.Broken }).And(c.before.Given).Empty()
}

// agreesWithoutFamily reports whether two compared clusters agree on a connection to an outside network, although one
// of them could not test it because it lacks the network's IP family. A simulation gets IPv6 as soon as a policy names
// an IPv6 network, and this must not show as a change.
//
// The results c and the client "from" belong to the cluster that lacks the IP family. The target port l and the outcome
// o belong to the other cluster. The result is true only if all connections of o get through, and the policies in c
// would allow them too.
func agreesWithoutFamily(c *facts.Facts, from *model.Client, l *facts.Line, o *facts.Outcome) bool {
	if l.Region == nil || l.Domain != nil || from == nil || from.Workload == nil || o.Level() != facts.AllPass ||
		c.HasFamily(l.Region.Addr) {
		return false
	}
	return !slices.ContainsFunc(from.Workload.Clients,
		func(p *model.Pod) bool { return !p.Allows(l.Region.Addr, l.Dialled) })
}

// podsLine returns the results for direct connections to the Pods behind the Service port l. It uses the first backend
// whose port has such results, and returns nil if there is none.
func podsLine(f *facts.Facts, l *facts.Line) *facts.Line {
	for _, b := range l.Backends {
		for _, direct := range f.LinesOf[b.Of] {
			if direct.Port == b.Port {
				return direct
			}
		}
	}
	return nil
}

// changesKind reports whether a Service has gained or lost its ClusterIP between the two compared clusters, and some
// client still reaches it in the newer one. oldLine holds the results for one port of the Service in the older cluster.
// After such a change, the Service's name resolves to other addresses, and clients may need another port.
func (c *comparison) changesKind(oldLine *facts.Line) bool {
	now := c.after.ServiceAt[oldLine.Name]
	return oldLine.Kind == facts.ToService && now != nil && len(now.Lines) > 0 &&
		(now.Lines[0].Port.Protocol == "") != (oldLine.Port.Protocol == "") &&
		!now.Lines[0].Where(func(o *facts.Outcome) bool { return o.Level() >= facts.SomePass }).Empty()
}

// MaxExplainedClients limits how many clients of one change are examined to find the policies and objects that caused
// the change. It also limits the length of several lists in the output.
const MaxExplainedClients = 20

// recordChange records a Change of the given kind, such as Lost, for the given clients. It includes the reasons, and
// the edited objects that probably caused the change. The pair p holds the outcomes that the clients share. oldLine and
// newLine hold the target port's results in the older and the newer cluster.
func (c *comparison) recordChange(kind string, p outcomePair, clients bitset.Set, oldLine, newLine *facts.Line) {
	target := cmp.Or(newLine, oldLine)
	change := Change{What: kind, To: target.Target, Before: p.was.Sign(), After: p.is.Sign(), Line: target,
		Clients: clients, NewClients: p.isNew, Expected: p.expected && kind == Lost, Target: target.Target}
	if kind == Address {
		change.Before, change.After = p.was.Address(), p.is.Address()
		byRegion := c.before.EgressNetworkRules() != nil || c.after.EgressNetworkRules() != nil
		if r := target.Region; byRegion && r != nil && r.Network.Bits() > 0 {
			change.Target, change.Network = change.Target+" at "+r.String(), r.Network.String()
		}
	} else {
		change.Target += target.Detail()
		if target.Kind != facts.ToService {
			change.Port = target.Port.String()
			if target.Region != nil && target.Region.Network.Bits() > 0 {
				change.Network = target.Region.Network.String()
			}
		}
	}
	var policies, ofTarget, ofClient []string
	var why []*facts.Cause
	n := 0
	for i := range clients.All() {
		n++
		if n > MaxExplainedClients {
			break
		}
		from := c.after.Clients[i]
		old := c.earlier[i]
		ofClient = append(ofClient, from.Related...)
		if old != nil {
			ofClient = append(ofClient, old.Related...)
		}
		why = lists.Union(why, p.is.Why(from)...)
		for _, earlier := range p.was.Why(old) {
			policies = lists.Union(policies, earlier.Policies...)
		}
	}
	for _, now := range why {
		policies = lists.Union(policies, now.Policies...)
	}
	if kind != Gained && kind != Address {
		change.Reasons = facts.Explain(why)
	}
	if kind == Unsure {
		change.Reasons = append(change.Reasons, c.unsureReasons(p, clients, oldLine, newLine)...)
	}
	for _, l := range []*facts.Line{oldLine, newLine} {
		if l != nil {
			ofTarget = append(ofTarget, l.Related...)
		}
	}
	byPolicy := len(policies) > 0 || p.was.Doubtful() || p.is.Doubtful()
	if p.isNew {
		byPolicy = false
		ofTarget = nil
	}
	change.edited = c.causes(byPolicy, policies, ofTarget, ofClient)
	c.add(change, p.outside || p.absent)
}

// unsureReasons returns sentences that explain why a change is reported as Unsure, for example because the port may be
// unused. The result may be nil. The caller appends it to the reasons for the newer outcome, p.is.
//
// p holds the old and the new outcome that the given clients share. The parameters "was" and "is" hold the target
// port's results in the older and the newer cluster.
func (c *comparison) unsureReasons(p outcomePair, clients bitset.Set, was, is *facts.Line) []string {
	switch {
	case !p.is.Doubtful() && p.was.Doubtful():
		return facts.Explain(p.was.Why(c.earlier[clients.First()]))
	case (p.absent || p.replaced) && !p.is.Doubtful():
		return []string{"The input has no such Pod, so the connection may be unused."}
	case cmp.Or(is, was).IsPortGuessed() && !p.is.Doubtful():
		return []string{"The Pods do not declare such a port, so it may be unused."}
	case is == nil && c.changesKind(was):
		return []string{"The Service gets or loses its ClusterIP, so its name leads to other " +
			"addresses. Without a ClusterIP, clients must use the port of the Pods."}
	}
	return nil
}

// add appends the given Change to c.out. If c.out already has an equal Change for other clients, add merges the clients
// into that entry instead. Two Changes are merged only if they were added with the same value of keepApart. Callers use
// it to keep workloads separate from other clients, such as hosts outside the cluster.
//
// add also fills in change.Causes. It sets change.Expected if the target object accepts this kind of change with a
// towtank/ignore annotation.
func (c *comparison) add(change Change, keepApart bool) {
	accepts := map[string]string{Lost: finding.ConnectionLost, Broken: finding.ConnectionFails,
		Rerouted: finding.ConnectionRerouted}
	change.Expected = change.Expected || c.after.Plan.Ignores(change.Line.Object, accepts[change.What])
	change.Causes = []string{}
	for _, id := range change.edited {
		change.Causes = append(change.Causes, c.summary[id])
	}
	key := fmt.Sprint(change.What, change.Target, change.Before, change.After, change.Reasons,
		change.edited[:min(len(change.edited), MaxExplainedClients)], change.Expected, change.NewClients, keepApart)
	if i, known := c.merged[key]; known {
		c.out[i].Clients = c.out[i].Clients.Or(change.Clients)
		return
	}
	c.merged[key], c.out = len(c.out), append(c.out, change)
}

// compareExposures records a Change for each external address and port of a target that the newer manifests add or
// remove (see facts.Line.Exposures). oldLine and newLine hold the target's results in the older and the newer cluster.
// The Change lists the clients that are not Pods and that reach the target in both clusters. If there are no such
// clients, nothing is recorded.
func (c *comparison) compareExposures(oldLine, newLine *facts.Line) {
	if len(oldLine.Exposures)+len(newLine.Exposures) == 0 {
		return
	}
	var clients bitset.Set
	for _, from := range c.after.Clients {
		if from.Workload == nil && oldLine.Of(c.earlier[from.Index]).Level() >= facts.SomePass &&
			newLine.Of(from).Level() >= facts.SomePass {
			clients.Add(from.Index)
		}
	}
	for _, door := range unionOf(oldLine.Exposures, newLine.Exposures) {
		change := Change{What: Lost, To: newLine.Target + " at " + door, Before: "✓", After: "-",
			Line: newLine, Clients: clients,
			edited: c.causes(false, nil, slices.Concat(oldLine.Related, newLine.Related), nil)}
		change.Target = change.To
		switch {
		case clients.Empty() || slices.Contains(oldLine.Exposures, door) == slices.Contains(newLine.Exposures, door):
			continue
		case slices.Contains(newLine.Exposures, door):
			change.What = Gained
			change.Before = "-"
			change.After = "✓"
		default:
			change.Expected = c.acceptsLossOfAll(clients, oldLine, newLine)
		}
		c.add(change, true)
	}
}

// acceptsLossOfAll reports whether the expectations accept that all the given clients lose access to a target port.
// oldLine and newLine hold the port's results in the older and the newer cluster.
func (c *comparison) acceptsLossOfAll(clients bitset.Set, oldLine, newLine *facts.Line) bool {
	acceptsLoss := c.expect.LossAcceptor(oldLine, newLine)
	for i := range clients.All() {
		if acceptsLoss == nil || !acceptsLoss(c.after.Clients[i], nil) {
			return false
		}
	}
	return true
}

func unionOf(a, b []string) []string { return lists.Union(slices.Clone(a), b...) }

// nameClients fills in the fields of the change that name its clients: From, All and Who. From lists every client in
// change.Clients. Who is a shorter text, with one phrase for all workloads of a namespace or of the cluster.
func (c *comparison) nameClients(change *Change) {
	with := change.Clients
	if self := change.Line.Workload; self != nil && c.after.ClientByID[self.Name] != nil {
		with = with.Or(bitset.Of(c.after.ClientByID[self.Name].Index))
	}
	given := change.Clients.And(c.after.Given)
	change.All = given.Len() > 1 && c.inBoth.Len() > 1 && c.inBoth.Without(with).Empty()
	var names []string
	if change.All {
		names = append(names, fmt.Sprintf("all %d workloads", given.Len()))
	}
	group := c.after.GroupOf(change.Clients, nil)
	for _, namespace := range group.Namespaces {
		if !change.All {
			names = append(names, "every workload in "+namespace)
		}
	}
	if group.All && !change.All {
		names = append(names, "every workload")
	}
	for _, from := range group.Others {
		if !change.All || from.Kind != model.FromWorkload {
			names = append(names, from.Title)
		}
	}
	for i := range change.Clients.All() {
		change.From = append(change.From, c.after.Clients[i].Title)
	}
	change.Who = strings.Join(names, ", ")
}

// locateChange chooses the object and field that the finding for a change points to. It takes the first object that
// caused the change and that is in the newer manifests. If there is none, it takes the target's object.
func (c *comparison) locateChange(change *Change) {
	edited := change.edited[:min(len(change.edited), MaxExplainedClients)]
	for _, id := range append(slices.Clip(edited), change.Line.Object) {
		change.object = id
		change.field = c.field[id]
		if c.after.Plan == nil || c.after.Plan.Where(id, c.field[id]) != "" {
			return
		}
	}
}
