package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const gatewayAPI = "gateway.networking.k8s.io"

// Backend is a port of a Service that an Ingress or a route of the Gateway API leads to.
type Backend struct {
	// Of is the Ingress or route, and Field the place in it.
	Of, Field          string
	Namespace, Service string
	// Port is 0 if the port has a name, or is not given.
	Port     int
	PortName string
	Grant    Grant
	// Matches are the requests that it gets.
	Matches []Match
}

// Grant says whether a route may use a Service.
type Grant int

// A route needs a ReferenceGrant for a Service in another namespace.
const (
	Granted Grant = iota
	NotGranted
	MayBeGranted // the route is from a dump that has no ReferenceGrant at all
)

// Route says which controller serves an Ingress or a route.
type Route struct {
	// Gateways are the names of its parents.
	Gateways []string
	// Classes are the controllers that its classes name, or else the names of the classes.
	Classes []string
	// HasController is set if the input has each class, and so names the controller.
	HasController bool

	// Parents are the IDs of all objects that it names as parents. HasAbsentParent is set if one may be elsewhere.
	Parents         []string
	HasAbsentParent bool
	// Doors names the Gateways and the listeners that serve it, and Ports are those of these listeners.
	Doors []string
	Ports []uint16
	// Refusal says why no listener accepts it, and Doubt why one may or may not.
	Refusal, Doubt string
}

// ofKind returns the objects of a kind that the simulated API server need not know.
func (p *Plan) ofKind(kind, group string) []*object {
	if p.byKind == nil {
		p.byKind = map[string][]*object{}
		for _, o := range p.all {
			p.byKind[o.kind+" "+o.group()] = append(p.byKind[o.kind+" "+o.group()], o)
		}
	}
	return p.byKind[kind+" "+group]
}

func (p *Plan) routeOf(o *object) (r Route) {
	add := func(name string, classes []*object, field string) {
		i := slices.IndexFunc(classes, func(class *object) bool {
			isDefault := class.Text("metadata", "annotations", "ingressclass.kubernetes.io/is-default-class") == "true"
			return class.name == name || (name == "" && isDefault)
		})
		if i >= 0 {
			name = classes[i].Text("spec", field)
		}
		r.HasController = i >= 0 && (r.HasController || r.Classes == nil)
		r.Classes = append(r.Classes, name)
	}
	if o.is("Ingress") {
		name := cmp.Or(o.Text("spec", "ingressClassName"), o.Text("metadata", "annotations", "kubernetes.io/ingress.class"))
		add(name, p.ofKind("IngressClass", "networking.k8s.io"), "controller")
	}
	for _, parent := range o.Maps("spec", "parentRefs") {
		r.Gateways = append(r.Gateways, parent.Text("name"))
		if gateway := p.gatewayOf(o, parent); gateway != nil {
			add(gateway.Text("spec", "gatewayClassName"), p.ofKind("GatewayClass", gatewayAPI), "controllerName")
		}
	}
	return r
}

// grantFor says whether a route may use a Service.
func (p *Plan) grantFor(route *object, namespace, service string) Grant {
	isRoute := func(from Fields) bool {
		return from.Text("group") == gatewayAPI && from.Text("kind") == route.kind &&
			from.Text("namespace") == route.namespace
	}
	isService := func(to Fields) bool {
		return to.Text("group") == "" && to.Text("kind") == "Service" && cmp.Or(to.Text("name"), service) == service
	}
	allows := func(o *object) bool {
		return o.namespace == namespace && slices.ContainsFunc(o.Maps("spec", "from"), isRoute) &&
			slices.ContainsFunc(o.Maps("spec", "to"), isService)
	}
	switch grants := p.ofKind("ReferenceGrant", gatewayAPI); {
	case namespace == route.namespace, slices.ContainsFunc(grants, allows):
		return Granted
	case route.live && len(grants) == 0:
		return MayBeGranted
	}
	return NotGranted
}

// findRoutes notes where the Ingresses and routes lead. It needs to know all releases that were not read.
func (p *Plan) findRoutes() {
	for _, o := range p.all {
		first := len(p.Backends)
		switch {
		case o.is("Ingress"):
			p.Routes[o.id()] = p.routeOf(o)
			p.findIngressBackends(o)
		case o.group() == gatewayAPI && strings.HasSuffix(o.kind, "Route"):
			route := p.routeOf(o)
			p.findRouteBackends(o, p.attachRoute(o, &route))
			p.Routes[o.id()] = route
		case o.group() == gatewayAPI:
			p.Objects[o.id()] = Fields{"spec": o.Fields["spec"]}
		}
		if len(p.Backends) > first {
			p.Objects[o.id()] = Fields{"spec": o.Fields["spec"]}
		} else {
			delete(p.Routes, o.id())
		}
	}
}

func (p *Plan) findIngressBackends(o *object) {
	add := func(field string, backend Fields, m Match) {
		if s := serviceOfIngress(backend); s != nil {
			p.Backends = append(p.Backends, Backend{Of: o.id(), Field: field + ".service", Namespace: o.namespace,
				Service: s.Text("name"), Port: s.Number("port", "number"), PortName: s.Text("port", "name"),
				Matches: []Match{m}})
		}
	}
	add("spec.defaultBackend", o.Map("spec", "defaultBackend"), Match{Host: AnyHost})
	for i, rule := range o.Maps("spec", "rules") {
		for j, path := range rule.Maps("http", "paths") {
			add(fmt.Sprintf("spec.rules[%d].http.paths[%d].backend", i, j), path.Map("backend"),
				newMatch(rule.Text("host"), path.Text("path"), path.Text("pathType")))
		}
	}
}

// serviceOfIngress returns the field service of an Ingress' backend, or nil if the backend is no Service.
func serviceOfIngress(backend Fields) Fields {
	service := backend.Map("service")
	if service.Text("port", "name") == "use-annotation" { // the name of an action of Amazon's controller
		return nil
	}
	return service
}

func (p *Plan) findRouteBackends(o *object, hosts []string) {
	for i, rule := range o.Maps("spec", "rules") {
		const most = 64 // the limit of the API for matches, and more than that for hosts
		if n := max(len(o.List("spec", "hostnames")), len(rule.List("matches"))); n > most {
			p.refuse(o, fmt.Sprintf("spec.rules[%d]", i), "found %d hosts or matches, allowed: at most %d", n, most)
			return
		}
		matches := matchesOf(rule, hosts)
		for j, ref := range rule.Maps("backendRefs") {
			if !isService(ref) || ref["weight"] == float64(0) {
				continue
			}
			b := Backend{Of: o.id(), Field: fmt.Sprintf("spec.rules[%d].backendRefs[%d]", i, j), Matches: matches,
				Namespace: cmp.Or(ref.Text("namespace"), o.namespace), Service: ref.Text("name"),
				Port: ref.Number("port")}
			b.Grant = p.grantFor(o, b.Namespace, b.Service)
			p.Backends = append(p.Backends, b)
		}
	}
}

func isService(backendRef Fields) bool {
	return backendRef.Text("group") == "" && cmp.Or(backendRef.Text("kind"), "Service") == "Service"
}
