package paths

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/lib/lists"
	"towtank/lib/spelling"
)

// addRouteLines tests each Ingress and each Gateway API route of the tested namespaces, and adds one Line of results
// for each to c.Facts. The simulation runs no proxy that could forward a request. A route therefore counts as working
// if it is accepted, its Services have the referenced ports and working endpoints, and policies let a controller reach
// those endpoints.
func (c *Dialler) addRouteLines() {
	if c.Plan == nil || c.Facts.OutsideClient == nil {
		return
	}
	c.addBackendLines(facts.ToRoute, c.Plan.Backends, c.Facts.OutsideClient, func(b plan.Backend) *facts.Outcome {
		protocol := corev1.ProtocolTCP
		if strings.HasPrefix(b.ObjectID, "UDPRoute ") {
			protocol = corev1.ProtocolUDP
		}
		route := c.Plan.Routes[b.ObjectID]
		if route.Refusal != "" {
			return facts.Only(facts.Because(facts.Unreached, "No Gateway accepts %s: %s", b.ObjectID, route.Refusal))
		}
		if why := notGranted(b); why != nil {
			return facts.Only(why)
		}
		sp, why := c.portOf(b, protocol)
		why = cmp.Or(why, c.UnreachableCause(sp))
		o := facts.Only(why)
		if why == nil && sp != nil && c.Facts.HasPolicies {
			o = c.fromControllers(route, sp)
		}
		if route.Doubt != "" && o.Passed {
			doubt := c.Judge.CachedDoubt("It is not known whether a Gateway accepts %s: %s", b.ObjectID, route.Doubt)
			addDoubt(o, doubt)
		}
		return o
	})
}

// notGranted returns an explanation if the route backend b refers to a Service in another namespace, and no
// ReferenceGrant is known to allow that. Otherwise it returns nil.
func notGranted(b plan.Backend) *facts.Cause {
	const text = "%s leads to Service %s/%s in another namespace (%s), and %s ReferenceGrant in %[2]s that allows it"
	switch b.Grant {
	case plan.NotGranted:
		return facts.Because(facts.Unreached, text, b.ObjectID, b.Namespace, b.Service, b.Field, "there is no")
	case plan.MayBeGranted:
		return facts.Because(facts.Unknown, text, b.ObjectID, b.Namespace, b.Service, b.Field, "the dump lacks a")
	}
	return nil
}

// UnreachableCause returns the reason why no client can get an answer from sp, such as having no ready endpoint. It
// returns nil if sp may work, or is nil.
func (c *Dialler) UnreachableCause(sp *facts.ServicePort) *facts.Cause {
	switch {
	case sp == nil:
		return nil
	case len(sp.At) == 0:
		return c.withoutEndpoint(sp.Service, sp.Port, sp.Index, "has no ready endpoint")
	case sp.Unready != nil:
		return sp.Unready
	}
	all := sp.Destinations()
	if slices.ContainsFunc(all, func(d model.Destination) bool {
		return d.Pod == nil || model.Serves(d.Pod, d.Port, d.Protocol)
	}) {
		return nil
	}
	return c.closedPortCause(sp, all[0].Pod, all[0].Port, true)
}

// addWebhookLines tests the connections from the API server to each webhook and APIService whose Service is in the
// input manifests. It adds one Line of results for each to c.Facts. The API server is not a Pod, and is assumed to
// connect from a different machine than the node of the webhook's Pod.
func (c *Dialler) addWebhookLines() {
	if c.Plan == nil {
		return
	}
	called := slices.DeleteFunc(slices.Clone(c.Plan.APIServerBackends), func(b plan.Backend) bool {
		return c.Facts.ServiceAt[b.Namespace+"/"+b.Service] == nil || !c.Cluster.TestsNamespace(b.Namespace)
	})
	if len(called) == 0 {
		return
	}
	caller := c.Facts.AddClient(&model.Client{Kind: model.FromAPIServer, ID: model.APIServerID,
		Title: "the API server"})
	c.addBackendLines(facts.ToWebhook, called, caller, func(b plan.Backend) *facts.Outcome {
		sp, why := c.portOf(b, corev1.ProtocolTCP)
		why = cmp.Or(why, c.UnreachableCause(sp))
		if why != nil || sp == nil {
			return facts.Only(why)
		}
		o := &facts.Outcome{}
		for _, d := range sp.Destinations() {
			if p := d.Pod; p != nil && c.Cluster.Unknown[p.Node] == "" {
				if a, ok := c.fromAnotherNode(d); ok && (a.cause == nil || a.cause.Verdict == facts.Blocked) {
					c.Record(o, a)
				}
			}
		}
		if o.Tried == 0 {
			return facts.Only(nil)
		}
		return o
	})
}

// addBackendLines tests routes or webhooks, as kind selects, and adds one result for each route or webhook to c.Facts.
// The argument backends lists the Service ports to which these objects send requests. Routes are skipped if their
// namespace is not tested.
//
// The function dial must test one backend. The outcomes of all backends of an object are merged, and recorded for the
// client in the argument from.
func (c *Dialler) addBackendLines(kind facts.TargetKind, backends []plan.Backend, from *model.Client,
	dial func(plan.Backend) *facts.Outcome) {
	var order []*facts.Line
	lines := map[string]*facts.Line{}
	outcomes := map[*facts.Line][]*facts.Outcome{}
	for _, b := range backends {
		_, name, _ := strings.Cut(b.ObjectID, " ")
		if namespace, _, _ := strings.Cut(name, "/"); kind == facts.ToRoute && !c.Cluster.TestsNamespace(namespace) {
			continue
		}
		l := lines[b.ObjectID]
		if l == nil {
			route := c.Plan.Routes[b.ObjectID]
			l = &facts.Line{Kind: kind, Target: b.ObjectID, Object: b.ObjectID, ID: b.ObjectID, Name: name,
				Exposures: route.Listeners, Related: append([]string{b.ObjectID}, route.Parents...)}
			lines[b.ObjectID], order = l, append(order, l)
		}
		l.Related = append(l.Related, "Service "+b.Namespace+"/"+b.Service)
		lead := facts.Routing{Others: []string{"Service " + b.Namespace + "/" + b.Service}}
		if sp, _ := c.portOf(b, ""); sp != nil && len(sp.At) > 0 {
			lead = sp.Routing()
		}
		l.Backends = lists.Union(l.Backends, lead.Backends...)
		addRouting(l, b.Matches, lead)
		outcomes[l] = append(outcomes[l], dial(b))
	}
	for _, l := range order {
		for _, b := range l.Backends {
			l.Related = append(l.Related, b.Of.ID)
		}
		o := facts.Merge(outcomes[l])
		for _, each := range outcomes[l] {
			if each.Stopped {
				o.Dead++
			}
		}
		l.Add(from, o)
		c.copyOutsideOutcome(l)
		c.Facts.AddLine(l)
	}
}

// addRouting records where a route or a webhook sends certain requests. It adds the backends in the argument to, as
// entries of l.Routings; l holds the results for the route or webhook. The argument requestMatches describes the
// requests, for example by host and path. If requestMatches is nil, the backends get all requests.
func addRouting(l *facts.Line, requestMatches []plan.Match, to facts.Routing) {
	if requestMatches == nil {
		requestMatches = []plan.Match{{}}
	}
	for _, m := range requestMatches {
		i := slices.IndexFunc(l.Routings, func(lead facts.Routing) bool { return lead.Match == m })
		if i < 0 {
			i = len(l.Routings)
			l.Routings = append(l.Routings, facts.Routing{Match: m})
		}
		lead := &l.Routings[i]
		lead.Backends, lead.Others = lists.Union(lead.Backends, to.Backends...), lists.Union(lead.Others, to.Others...)
	}
}

// portOf returns the Service port that the backend b of a route or webhook refers to. If the argument protocol is
// empty, any protocol matches.
//
// If the input manifests lack the Service or the port, the first result is nil and the second explains the problem.
// Both results are nil if the reference is valid but there is no port to test, as for an ExternalName Service or the
// Service of the API server.
func (c *Dialler) portOf(b plan.Backend, protocol corev1.Protocol) (*facts.ServicePort, *facts.Cause) {
	id := "Service " + b.Namespace + "/" + b.Service
	svc := c.Facts.ServiceAt[b.Namespace+"/"+b.Service]
	switch {
	case id == "Service default/kubernetes":
		return nil, nil
	case svc == nil:
		var names []string
		for _, name := range lists.SortedKeys(c.Facts.ServiceAt) {
			if c.Facts.ServiceAt[name].Namespace == b.Namespace {
				names = append(names, c.Facts.ServiceAt[name].Name)
			}
		}
		// A chart may give a Service any name, but a release with the Service's name is the best guess.
		part := cmp.Or(c.Plan.UnreadIn(b.Namespace, b.Service), c.Plan.UnreadIn(b.Namespace))
		if part != "" && spelling.Hint(b.Service, names) == "" {
			why := facts.Because(facts.Unknown, "%s leads to %s, which may come from %s", b.ObjectID, id, part)
			why.Empty = true
			return nil, why
		}
		hint := strings.TrimSuffix(strings.Replace(spelling.Hint(b.Service, names), "did you mean", "there is", 1), "?")
		return nil, facts.Because(facts.Unreached, "%s leads to %s, which is not in the input: change %s.name%s",
			b.ObjectID, id, b.Field, hint)
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return nil, nil
	}
	var has []string
	for _, sp := range svc.Ports {
		p := sp.Port
		anyPort := b.Port == 0 && b.PortName == ""
		sameProtocol := protocol == "" || p.Protocol == protocol
		samePort := int(p.Port) == b.Port || (b.PortName != "" && p.Name == b.PortName)
		if anyPort || (sameProtocol && samePort) {
			return sp, nil
		}
		has = append(has, strings.TrimSuffix(fmt.Sprintf("%d/%s (%s)", p.Port, p.Protocol, p.Name), " ()"))
	}
	port := b.PortName
	if b.Port != 0 {
		port = fmt.Sprint(b.Port, "/", protocol)
	}
	if port == "" {
		return nil, nil
	}
	return nil, facts.Because(facts.Unreached, "%s leads to port %s of %s, which has only %s: change %s.port",
		b.ObjectID, port, id, lists.SummarizeN(has, 8), b.Field)
}
