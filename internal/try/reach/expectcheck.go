package reach

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/ground/plain"
	"towtank/internal/ground/spelling"
	"towtank/internal/try/policy"
)

func (p pattern) names(name string) bool {
	matches, _ := path.Match(p.name, name) // the name was checked when it was read
	return matches
}

func (p pattern) isWorkload(w *workload) bool {
	if p.name == dnsID && len(w.pods) > 0 {
		return w.pods[0].Namespace == dnsNamespace && w.pods[0].Labels["k8s-app"] == dnsLabels["k8s-app"]
	}
	if w.isAbsent() && w.assumed.class.selector == nil && p.names(w.assumed.namespace+"/"+anything) {
		return strings.HasSuffix(p.name, "/"+anything) // all of a namespace includes the Pods that the input lacks
	}
	return p.name == anything || p.names(w.name)
}

func (p pattern) isClient(c *client) bool {
	switch {
	case c.workload != nil:
		return p.isWorkload(c.workload)
	case p.network.IsValid():
		return c.region != nil && p.network.Contains(c.region.addr) || p.network.Bits() == 0 && c.kind == fromOutside
	}
	return p.name == anything || p.name == c.id || p.name == outsideID && c.kind == fromNetwork
}

func (p pattern) isService(svc *corev1.Service) bool {
	return strings.HasPrefix(p.name, servicePrefix) && p.names(servicePrefix+key(svc))
}

func (p pattern) hasPort(port policy.PortRange) bool {
	return p.port.Protocol == "" || port.Protocol != "" && p.port.Has(port.First, port.Protocol)
}

// patternName returns the name of a route or a webhook in a file of expectations.
func (l *line) patternName() string {
	if l.kind == toWebhook {
		return webhookPrefix + l.name[strings.LastIndexByte(l.name, '/')+1:]
	}
	kind, _, _ := strings.Cut(l.object, " ")
	return strings.ToLower(kind) + "/" + l.name
}

// part is a line, or the connections of a Service, a route or a webhook to one of its backends.
type part struct {
	*line
	backend *backend
}

func (l *line) parts() (out []part) {
	for i := range l.backends {
		out = append(out, part{l, &l.backends[i]})
	}
	if out == nil {
		return []part{{line: l}}
	}
	return out
}

// isAbout reports whether an expectation is about a part. Every way to a workload goes by the workload's name, and
// the Pods behind a Service go by the Service's name, so that one line of the file covers all ways to them.
func (e *expectation) isAbout(l part) bool {
	p := e.to
	isService := func(s *line, port policy.PortRange) bool {
		return strings.HasPrefix(p.name, servicePrefix) && p.names(servicePrefix+s.name) && p.hasPort(port)
	}
	switch {
	case p.domain != "":
		return l.domain != nil && policy.DomainMatches(p.domain, l.domain.host) && p.hasPort(l.port)
	case l.domain != nil && l.domain.alias != nil && p.isService(l.domain.alias):
		declared := portsOf(l.domain.alias)
		return p.hasPort(l.port) && (p.port.Protocol != "" || declared == nil || slices.Contains(declared, l.port))
	case l.isAPI && p.name == apiServerID:
		return true
	case l.domain != nil && p.network.IsValid():
		return slices.ContainsFunc(l.domain.addrs, p.network.Contains) && p.hasPort(l.port)
	case l.backend != nil && p.isWorkload(l.backend.of) && p.hasPort(l.backend.port):
		return true
	case l.kind == toOutside && p.network.IsValid():
		return l.region != nil && p.network.Contains(l.region.addr) && p.hasPort(l.port)
	case l.kind == toOutside:
		return (p.name == outsideID || p.name == anything) && p.hasPort(l.port)
	case l.kind == toAPIServer:
		return p.name == apiServerID || p.name == anything && p.port.Protocol == ""
	case l.kind == toRoute, l.kind == toWebhook:
		return p.port.Protocol == "" && (p.name == anything ||
			p.names(l.patternName()) && !strings.HasPrefix(p.name, anything))
	case l.kind == toPods:
		return p.isWorkload(l.workload) && p.hasPort(l.port) || e.verb != ignore && slices.ContainsFunc(l.services,
			func(s *line) bool { return isService(s, cmp.Or(s.port, l.port)) })
	}
	return isService(l.line, l.port) || p.name == anything && l.backend == nil && p.hasPort(l.port)
}

// judges reports whether the outcomes of a line, which the expectation is about, can fail it. An allow line accepts
// the ports that a workload does not declare. It demands them only if it gives a range that has a declared port, or
// names the workload and the ports of a rule.
func (e *expectation) judges(l *line) bool {
	if e.verb != allow || !l.optional && (!l.undeclared || e.to.port.Protocol == "") {
		return true
	}
	isDeclared := func(other *line) bool { return !other.undeclared && e.to.hasPort(other.port) }
	isNamed := e.to.name == l.workload.name
	if e.to.port.Protocol == "" {
		return isNamed && !slices.ContainsFunc(l.workload.lines, isDeclared)
	}
	return isNamed && l.ruled || slices.ContainsFunc(l.workload.lines, isDeclared)
}

// touches reports whether an expectation is about any part of a line.
func (e *expectation) touches(l *line) bool { return slices.ContainsFunc(l.parts(), e.isAbout) }

// rules returns the networks and ports outside that the file names, as rules, so that they are dialled.
func (x *Expectations) rules() (out [2][]*policy.Rule) {
	if x == nil {
		return out
	}
	seen := map[[2]pattern]bool{}
	for _, e := range x.lines {
		if key := [2]pattern{0: e.from}; e.from.network.IsValid() && !seen[key] {
			seen[key], out[policy.Ingress] = true, append(out[policy.Ingress], &policy.Rule{Networks: policy.NetworksOf(policy.Block{CIDR: e.from.network})})
		}
		r := &policy.Rule{Everybody: e.to.name == outsideID || e.to.name == anything}
		if e.to.network.IsValid() {
			r.Networks = policy.NetworksOf(policy.Block{CIDR: e.to.network})
		}
		if e.to.domain != "" {
			r.Domains = []string{e.to.domain}
		}
		if e.to.port.Protocol != "" {
			r.Ports = []policy.PortRange{e.to.port}
		}
		if key := [2]pattern{1: e.to}; (r.Everybody || !r.Networks.IsEmpty() || r.Domains != nil) && !seen[key] {
			seen[key], out[policy.Egress] = true, append(out[policy.Egress], r)
		}
	}
	return out
}

// ask adds the ports and networks that the file names for a workload.
func (x *Expectations) ask(q *asked, w *workload) {
	if x == nil {
		return
	}
	q.ports[w.name] = append(q.ports[w.name], x.portsTo(w)...)
	for _, e := range x.lines {
		if e.from.network.Bits() > 0 && e.to.isWorkload(w) {
			q.networks[w.name] = union(q.networks[w.name], e.from.network)
		}
	}
}

// portsTo returns the ports that the file names for a workload. x may be nil.
func (x *Expectations) portsTo(w *workload) (out []policy.PortRange) {
	for _, e := range cmp.Or(x, &Expectations{}).lines {
		if e.to.port.Protocol != "" && e.to.isWorkload(w) {
			out = union(out, e.to.port)
		}
	}
	return out
}

// networksTo returns the networks that the file names as clients of a Service.
func (x *Expectations) networksTo(l *line) (out []netip.Prefix) {
	if x != nil {
		for _, e := range x.lines {
			if e.from.network.Bits() > 0 && e.touches(l) {
				out = append(out, e.from.network)
			}
		}
	}
	return out
}

// about returns the expectations that are about a part, in their order.
func about(all []*expectation, l part) (out []*expectation) {
	for _, e := range all {
		if e.isAbout(l) {
			out = append(out, e)
		}
	}
	return out
}

// excuser returns a function that reports whether the file accepts that a client loses a target, given what the client
// gets now. The earlier line counts too, because a Service that has lost its Pods no longer goes by their name. The
// function is nil without a file.
func (x *Expectations) excuser(was, is *line) func(*client, *outcome) bool {
	if x == nil || was == nil {
		return nil
	}
	parts := was.parts()
	if is != nil {
		parts = append(parts, is.parts()...)
	}
	lists := make([][]*expectation, len(parts))
	for i, p := range parts {
		lists[i] = about(x.lines, p)
	}
	return func(c *client, now *outcome) (excused bool) {
		for k, list := range lists {
			i := slices.IndexFunc(list, func(e *expectation) bool { return e.from.isClient(c) })
			switch p := parts[k]; {
			case now != nil && !now.at(p.backend).stopped && len(p.backends) > 1: // this backend is not lost
			case i >= 0 && list[i].verb == allow, i < 0 && p.line == was:
				return false
			default:
				excused = excused || i >= 0
			}
		}
		return excused
	}
}

// meets reports whether an outcome is certain to be as a verb demands.
func (o *outcome) meets(v verb) bool {
	unknown := slices.ContainsFunc(o.causes, func(why *cause) bool { return why.verdict == Unknown && !why.leaves })
	switch {
	case v == ignore, o.onlyItself():
		return true
	case o.doubtful():
		return false
	case v == allow:
		return o.level() == allWays && !unknown
	default:
		return o.level() == noWay && !unknown
	}
}

// judged reports whether an outcome is of connections, and not of a Service that has only a name.
func (o *outcome) judged() bool { return o.simulated() != None }

// clientsOf returns a function that gives the clients which a pattern is about.
func (c *cluster) clientsOf() func(pattern) set {
	known := map[pattern]set{}
	return func(p pattern) set {
		found, ok := known[p]
		if !ok {
			for _, from := range c.clients {
				if p.isClient(from) {
					found.add(from.index)
				}
			}
			known[p] = found
		}
		return found
	}
}

// check holds the facts against the expectations. A line that is about nothing fails, too: a misspelt name would pass
// otherwise. A deny may also be about something that only the earlier cluster has.
func (c *cluster) check(earlier *cluster) {
	if c.Expect == nil {
		return
	}
	unmet := map[*expectation][]string{}
	maps.Copy(unmet, c.stillUsed)
	hasTarget, hasFact, clientsOf := map[*expectation]bool{}, map[*expectation]bool{}, c.clientsOf()
	// accepted has the clients to which an earlier line allows some declared port of a workload.
	accepted, tolerated := map[*workload]set{}, map[*expectation][]string{}
	for _, l := range c.lines {
		all := l.where((*outcome).judged)
		for _, p := range l.parts() {
			left, lines := all, about(c.Expect.lines, p)
			for i, e := range lines {
				clients := clientsOf(e.from)
				judged := c.judgedBy(e, l, clients)
				if e.judges(l) {
					hasTarget[e], hasFact[e] = true, hasFact[e] || !judged.and(all).empty()
				}
				if e.verb != deny && l.kind == toPods && !l.undeclared {
					accepted[l.workload] = accepted[l.workload].or(clients.and(left))
				}
				for _, g := range l.groups {
					wrong := g.clients.and(left).and(judged)
					if wrong.empty() || e.isMetBy(g.at(p.backend)) {
						continue
					}
					if lenient := c.tolerates(e, l, wrong, accepted[l.workload]); !lenient.empty() {
						wrong = wrong.without(lenient)
						tolerated[e] = append(tolerated[e],
							strings.Join(c.names(lenient, l), ", ")+" -> "+l.target+l.detail())
					}
					if !wrong.empty() {
						why := c.explain(g.at(p.backend).why(c.clients[wrong.first()]))
						if l.isAPI && e.verb == deny && e.to.exits() != nil {
							why = append(why, "That is the API server. To accept it, first allow the target "+
								apiServerID+".")
						}
						unmet[e] = union(unmet[e], strings.Join(append([]string{fmt.Sprintf("%s -> %s%s is %s.",
							strings.Join(c.names(wrong, l), ", "), l.target, l.detail(), g.sign())}, why...), " "))
					}
				}
				if e.verb == allow && l.kind == toService && strings.HasPrefix(e.to.name, servicePrefix) {
					unmet[e] = union(unmet[e], c.cannotLookUp(clients.and(left))...)
				}
				for _, later := range lines[i+1:] {
					if !e.hides(later) {
						continue
					}
					if denied := clientsOf(later.from).and(all); !denied.and(left).empty() &&
						denied.without(clients).empty() {
						unmet[later] = union(unmet[later], fmt.Sprintf("line %d allows %s, and the first line that "+
							"matches decides. Move this line above it.", e.number, e.to))
					}
				}
				left = left.without(clients)
			}
		}
		for _, o := range openedByName(c.Expect.lines, l, clientsOf) {
			unmet[o.expectation] = union(unmet[o.expectation], c.describeOpening(o, l))
		}
	}
	for _, e := range c.Expect.lines {
		hasClient := !clientsOf(e.from).empty()
		if e.verb != allow && earlier != nil {
			hasClient = hasClient || slices.ContainsFunc(earlier.clients, e.from.isClient)
			hasTarget[e] = hasTarget[e] || slices.ContainsFunc(earlier.lines, e.touches)
		}
		if e.to.domain != "" && !c.isOutsideName(e.to.domain+e.to.dot) {
			hasTarget[e] = earlier != nil && e.verb != allow && earlier.isOutsideName(e.to.domain+e.to.dot)
		}
		switch {
		case e.matchesSeen:
		case !hasClient:
			unmet[e] = []string{fmt.Sprintf("the input has no client %s%s", e.from, c.hint(e.from))}
		case !hasTarget[e]:
			unmet[e] = []string{fmt.Sprintf("the input has no target %s%s", e.to, c.hint(e.to))}
		case !hasFact[e] && (e.verb == allow || e.verb == deny && e.to.domain != "" && !clientsOf(e.from).empty()):
			unmet[e] = []string{"nothing leads from that client to that target."}
		default:
			unmet[e] = append(unmet[e], c.untestedAliases(e, hasFact[e], clientsOf)...)
		}
		// The simulation may enforce policies that the real agents do not.
		if p := c.Plan; e.verb == deny && len(unmet[e]) == 0 && p != nil && p.Unenforced != "" && !p.PoliciesIgnored {
			unmet[e] = []string{p.Unenforced + ". To judge the policies as if they were enforced, add --enforce."}
		}
		if open := tolerated[e]; open != nil {
			text := fmt.Sprintf("%s: policies also allow these connections, on ports or with Pods that the input does "+
				"not declare: %s", e, first(open, maxCited))
			c.addWarning(Finding{Kind: Warning, Text: text, File: c.Expect.file, Line: e.number},
				fmt.Sprintf("%s:%d: ", c.Expect.file, e.number))
		}
		e.unmet = len(unmet[e]) > 0
		for _, text := range unmet[e] {
			c.t.addViolation(violation{expectation: e, why: text})
		}
	}
}

// judgedBy returns those of the clients of an expectation whose outcomes in a line can fail it.
func (c *cluster) judgedBy(e *expectation, l *line, clients set) set {
	switch isNamed := c.clientByID[e.from.name] != nil; {
	case !e.judges(l):
		return nil
	case !isNamed && e.verb == allow:
		return clients.without(c.ofAbsent) // a wildcard accepts absent Pods, and does not need them
	case isNamed && e.verb == deny && c.ofAbsent.has(clients.first()) && l.of(c.clientByID[e.from.name]) == nil:
		// The class has no fact of its own where any Pod of another namespace gets through.
		return c.strangers()
	}
	return clients
}

func (c *cluster) strangers() (out set) {
	for _, from := range c.clients {
		if from.kind == fromAssumed && from.workload.assumed.name == strangerName {
			out.add(from.index)
		}
	}
	return out
}

// tolerates returns those of some clients whose open connections get only a warning from a deny line without a port.
// These are the clients that may use a declared port of the target, if the line is about its other ports. A file that
// was written from samples also tolerates what no sample could show, unless a rule of the target admits that client.
func (c *cluster) tolerates(e *expectation, l *line, clients, accepted set) (out set) {
	if e.verb != deny || e.to.port.Protocol != "" {
		return nil
	}
	if l.undeclared {
		out = clients.and(accepted)
	}
	if !c.Expect.sampled {
		return out
	}
	for i := range clients.all() {
		from := c.clients[i]
		switch {
		case l.undeclared && (!l.workload.isGuarded() || l.workload.isAbsent()):
		case from.kind == fromAbsent && !from.workload.assumed.class.inAnyNamespace():
		case l.region != nil && l.region.isTaken, from.region != nil && from.region.isTaken:
		default:
			continue
		}
		out = out.or(setOf(i))
	}
	return out
}

// violation is one reason why an expectation is not met.
type violation struct {
	*expectation
	why string
	// ifEnforced is set if it was found with enforced policies, in a cluster that does not enforce them.
	ifEnforced bool
}

// addViolation makes a table fail, and returns the finding that it has added.
func (t *Table) addViolation(v violation) Finding {
	text, file := v.String()+": ", t.cluster.Expect.file
	if v.ifEnforced {
		text += ifEnforced + ": "
	}
	f := Finding{Kind: BrokenPromise, Text: plain.Line(text + v.why), File: file, Line: v.number}
	t.OK = false
	t.violations, t.Findings = append(t.violations, v), append(t.Findings, f)
	t.Unmet = append(t.Unmet, plain.Line(fmt.Sprintf("%s:%d: %s", file, v.number, text+v.why)))
	return f
}

// hides reports whether an allow line has a domain name that a later line denies, and is no exception to that line.
// Both lines must be about that name, so a network is one that has its made-up address.
func (e *expectation) hides(later *expectation) bool {
	if e.verb != allow || later.verb != deny || later.to.domain == "" {
		return false
	}
	if e.to.domain == later.to.domain {
		return later.to.isWithin(e.to)
	}
	return e.to.hasDomain(later.to.domain) || e.to.network.IsValid()
}

// blockedDNS returns the outcome of a client's name lookups if policies block them, and the first expectation about
// them does not have one of some verbs. Otherwise it returns nil.
func (c *cluster) blockedDNS(from *client, accepting ...verb) *outcome {
	if from == nil || from.workload == nil || from.kind == fromAbsent ||
		from.kind == fromAssumed && from.workload.assumed.standsFor == "" {
		return nil
	}
	if _, own := c.ownResolver(from.workload); own {
		return nil
	}
	var blocked *outcome
	for _, w := range c.workloads {
		i := slices.IndexFunc(w.lines, func(l *line) bool { return l.port == dnsPorts[0] && w.isDNS() })
		if i < 0 {
			continue
		}
		rules := about(c.Expect.lines, part{line: w.lines[i]})
		k := slices.IndexFunc(rules, func(e *expectation) bool { return e.from.isClient(from) })
		if o := w.lines[i].of(from); o.verdict() == Blocked && (k < 0 || !slices.Contains(accepting, rules[k].verb)) {
			blocked = o
		}
	}
	return blocked
}

// cannotLookUp describes the clients that DNS is closed to, although no expectation says anything about that.
func (c *cluster) cannotLookUp(clients set) (out []string) {
	for i := range clients.all() {
		if c.blockedDNS(c.clients[i], allow, deny, ignore) != nil {
			out = append(out, fmt.Sprintf("%s cannot look up the Service, because policies block DNS. If it needs no "+
				"DNS, add: ignore %[1]s -> dns", c.clients[i].id))
		}
	}
	return out
}

// hint suggests a name for a pattern that matches nothing.
func (c *cluster) hint(p pattern) string {
	if p.domain != "" {
		return " outside the cluster; write a workload as NAMESPACE/NAME and a Service as " + servicePrefix +
			"NAMESPACE/NAME, or end the name of an outside host with a dot"
	}
	var names []string
	for _, w := range c.workloads {
		names = append(names, w.name)
	}
	for _, name := range sorted(c.serviceAt) {
		names = append(names, servicePrefix+name)
	}
	if slices.Contains(names, p.name) && p.port.Protocol != "" {
		return ", because " + p.name + " does not declare that port"
	}
	return spelling.Hint(p.name, names)
}
