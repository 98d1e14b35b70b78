package reach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/ground/spelling"
	"towtank/internal/try/plan"
)

// routes adds a line for each Ingress and each route of the Gateway API. No controller runs here: a route works if its
// Services have the ports that it names, and policies let a controller reach their Pods.
func (c *cluster) routes() {
	if c.Plan == nil || c.anybody == nil {
		return
	}
	c.callers(toRoute, c.Plan.Backends, c.anybody, func(b plan.Backend) *outcome {
		protocol := corev1.ProtocolTCP
		if strings.HasPrefix(b.Of, "UDPRoute ") {
			protocol = corev1.ProtocolUDP
		}
		if why := notGranted(b); why != nil {
			return only(why)
		}
		sp, why := c.portOf(b, protocol)
		if why = cmp.Or(why, c.leadsNowhere(sp)); why != nil || sp == nil || !c.asked.policies {
			return only(why)
		}
		return c.fromControllers(c.Plan.Routes[b.Of], sp)
	})
}

// notGranted is the cause where a route may not use a Service of another namespace, or nil.
func notGranted(b plan.Backend) *cause {
	const text = "%s leads to Service %s/%s in another namespace (%s), and %s ReferenceGrant in %[2]s that allows it"
	switch b.Grant {
	case plan.NotGranted:
		return because(Unreached, text, b.Of, b.Namespace, b.Service, b.Field, "there is no")
	case plan.MayBeGranted:
		return because(Unknown, text, b.Of, b.Namespace, b.Service, b.Field, "the dump lacks a")
	}
	return nil
}

// leadsNowhere returns why no client gets an answer at a Service port, or nil if one may.
func (c *cluster) leadsNowhere(sp *servicePort) *cause {
	switch {
	case sp == nil:
		return nil
	case len(sp.at) == 0:
		return c.withoutEndpoint(sp.service, sp.port, sp.index, "has no ready endpoint")
	case sp.unready != nil:
		return sp.unready
	}
	all := sp.destinations()
	if slices.ContainsFunc(all, func(d destination) bool {
		return d.pod == nil || serves(d.pod, d.port, d.protocol)
	}) {
		return nil
	}
	return c.closed(sp, all[0].pod, all[0].port, true)
}

// webhooks adds a line for each webhook and APIService whose Service is in the input. The API server is no Pod, and
// dials from another machine than the Pod's.
func (c *cluster) webhooks() {
	if c.Plan == nil {
		return
	}
	called := slices.DeleteFunc(slices.Clone(c.Plan.Called), func(b plan.Backend) bool {
		return c.serviceAt[b.Namespace+"/"+b.Service] == nil || !c.tried(b.Namespace)
	})
	if len(called) == 0 {
		return
	}
	caller := c.addClient(&client{kind: fromAPIServer, id: apiServerID, title: "the API server"})
	c.callers(toWebhook, called, caller, func(b plan.Backend) *outcome {
		sp, why := c.portOf(b, corev1.ProtocolTCP)
		if why = cmp.Or(why, c.leadsNowhere(sp)); why != nil || sp == nil {
			return only(why)
		}
		o := &outcome{}
		for _, d := range sp.destinations() {
			if p := d.pod; p != nil && c.unknown[p.node] == "" {
				if a, ok := c.fromAnotherNode(d); ok && (a.why == nil || a.why.verdict == Blocked) {
					c.record(o, a)
				}
			}
		}
		if o.tried == 0 {
			return only(nil)
		}
		return o
	})
}

// callers adds a line for each object that has backends, with what a client makes of them all.
func (c *cluster) callers(kind targetKind, backends []plan.Backend, from *client, dial func(plan.Backend) *outcome) {
	var order []*line
	lines, outcomes := map[string]*line{}, map[*line][]*outcome{}
	for _, b := range backends {
		_, name, _ := strings.Cut(b.Of, " ")
		if namespace, _, _ := strings.Cut(name, "/"); kind == toRoute && !c.tried(namespace) {
			continue
		}
		l := lines[b.Of]
		if l == nil {
			l = &line{kind: kind, target: b.Of, object: b.Of, id: b.Of, name: name, related: []string{b.Of}}
			lines[b.Of], order = l, append(order, l)
		}
		l.related = append(l.related, "Service "+b.Namespace+"/"+b.Service)
		if sp, _ := c.portOf(b, ""); sp != nil {
			l.backends = union(l.backends, sp.backends()...)
		}
		outcomes[l] = append(outcomes[l], dial(b))
	}
	for _, l := range order {
		for _, b := range l.backends {
			l.related = append(l.related, b.of.id)
		}
		o := merge(outcomes[l])
		for _, each := range outcomes[l] {
			if each.stopped {
				o.dead++
			}
		}
		l.add(from, o)
	}
	c.lines = append(c.lines, order...)
}

// portOf returns the port of a Service that a backend names, or why the input has none. Both are nil if the backend
// is right and leads to no Pod here. The protocol may be "" for any.
func (c *cluster) portOf(b plan.Backend, protocol corev1.Protocol) (*servicePort, *cause) {
	id, svc := "Service "+b.Namespace+"/"+b.Service, c.serviceAt[b.Namespace+"/"+b.Service]
	switch {
	case id == "Service default/kubernetes":
		return nil, nil
	case svc == nil:
		var names []string
		for _, name := range sorted(c.serviceAt) {
			if c.serviceAt[name].Namespace == b.Namespace {
				names = append(names, c.serviceAt[name].Name)
			}
		}
		return nil, because(Unreached, "%s leads to %s, which is not in the input: change %s.name%s", b.Of, id, b.Field,
			strings.TrimSuffix(strings.Replace(spelling.Hint(b.Service, names), "did you mean", "there is", 1), "?"))
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return nil, nil
	}
	var has []string
	for _, sp := range svc.ports {
		p := sp.port
		if b.Port == 0 && b.PortName == "" || (protocol == "" || p.Protocol == protocol) &&
			(int(p.Port) == b.Port || b.PortName != "" && p.Name == b.PortName) {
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
	return nil, because(Unreached, "%s leads to port %s of %s, which has only %s: change %s.port", b.Of, port, id,
		first(has, 8), b.Field)
}
