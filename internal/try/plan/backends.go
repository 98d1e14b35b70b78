package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
)

// Backend is a Service port to which an Ingress, a Gateway API route or the API server sends requests.
type Backend struct {
	// These are the ID of the object that names the Service, and the path of the field that does.
	ObjectID, Field    string
	Namespace, Service string
	// Port is 0 if the port has a name, or is not given.
	Port     int
	PortName string
	Grant    Grant
	// Matches describe the requests that are routed to this backend.
	Matches []Match
}

// Grant is the result of checking whether a Gateway API route may use a Service, which can require a ReferenceGrant.
type Grant int

// The values of Grant. A route needs a ReferenceGrant only for a Service in another namespace.
const (
	Granted Grant = iota
	NotGranted
	MayBeGranted // the route is from a dump that has no ReferenceGrant at all
)

// Route describes the controllers, Gateways and listeners that serve an Ingress or a Gateway API route.
type Route struct {
	// Gateways are the names in the route's parentRefs.
	Gateways []string
	// Classes has the controller name from each IngressClass or GatewayClass of the route. If the input lacks a class,
	// the entry is the name of the class instead.
	Classes []string
	// HasController is set if the input has all of the route's classes, so that Classes holds only controller names.
	HasController bool

	// Parents are the IDs of all objects in parentRefs. HasAbsentParent is set if a parent is not in the input but may
	// exist in the cluster.
	Parents         []string
	HasAbsentParent bool
	// Listeners describes the Gateways and listeners that serve the route. Ports are the ports of those listeners.
	Listeners []string
	Ports     []uint16
	// Refusal explains why no listener accepts the route. Doubt explains why it is unknown whether a listener does.
	Refusal, Doubt string
}

// ofKind returns the input objects with the given kind and API group. It works for any kind, including custom
// resources.
func (p *Plan) ofKind(kind, group string) []*untyped.Object {
	if p.byKind == nil {
		p.byKind = map[string][]*untyped.Object{}
		for _, o := range p.all {
			p.byKind[o.Kind+" "+o.Group()] = append(p.byKind[o.Kind+" "+o.Group()], o)
		}
	}
	return p.byKind[kind+" "+group]
}

func (p *Plan) routeOf(o *untyped.Object) (r Route) {
	add := func(name string, classes []*untyped.Object, field string) {
		i := slices.IndexFunc(classes, func(class *untyped.Object) bool {
			isDefault := class.Text("metadata", "annotations", "ingressclass.kubernetes.io/is-default-class") == "true"
			return class.Name == name || (name == "" && isDefault)
		})
		if i >= 0 {
			name = classes[i].Text("spec", field)
		}
		r.HasController = i >= 0 && (r.HasController || r.Classes == nil)
		r.Classes = append(r.Classes, name)
	}
	if o.Is("Ingress") {
		legacyClass := o.Text("metadata", "annotations", "kubernetes.io/ingress.class")
		name := cmp.Or(o.Text("spec", "ingressClassName"), legacyClass)
		add(name, p.ofKind("IngressClass", "networking.k8s.io"), "controller")
	}
	for _, parent := range o.Maps("spec", "parentRefs") {
		r.Gateways = append(r.Gateways, parent.Text("name"))
		if gateway := p.gatewayOf(o, parent); gateway != nil {
			add(gateway.Text("spec", "gatewayClassName"), p.ofKind("GatewayClass", untyped.GatewayAPI),
				"controllerName")
		}
	}
	return r
}

// grantFor checks whether the Gateway API route may use the Service with the given namespace and name. A Service
// outside the route's own namespace needs a ReferenceGrant.
func (p *Plan) grantFor(route *untyped.Object, namespace, service string) Grant {
	isRoute := func(from untyped.Fields) bool {
		return from.Text("group") == untyped.GatewayAPI && from.Text("kind") == route.Kind &&
			from.Text("namespace") == route.Namespace
	}
	isService := func(to untyped.Fields) bool {
		return to.Text("group") == "" && to.Text("kind") == "Service" && cmp.Or(to.Text("name"), service) == service
	}
	allows := func(o *untyped.Object) bool {
		return o.Namespace == namespace && slices.ContainsFunc(o.Maps("spec", "from"), isRoute) &&
			slices.ContainsFunc(o.Maps("spec", "to"), isService)
	}
	switch grants := p.ofKind("ReferenceGrant", untyped.GatewayAPI); {
	case namespace == route.Namespace, slices.ContainsFunc(grants, allows):
		return Granted
	case route.Live && len(grants) == 0:
		return MayBeGranted
	}
	return NotGranted
}

// findRoutes fills in p.Routes and p.Backends from the Ingresses and Gateway API routes. It must run after
// p.unreadReferences is complete, because a missing Gateway may be in manifests that were not read.
func (p *Plan) findRoutes() {
	for _, o := range p.all {
		first := len(p.Backends)
		switch {
		case o.Is("Ingress"):
			p.Routes[o.ID()] = p.routeOf(o)
			p.findIngressBackends(o)
		case o.Group() == untyped.GatewayAPI && strings.HasSuffix(o.Kind, "Route"):
			route := p.routeOf(o)
			p.findRouteBackends(o, p.attachRoute(o, &route))
			p.Routes[o.ID()] = route
		case o.Group() == untyped.GatewayAPI:
			p.Objects[o.ID()] = untyped.Fields{"spec": o.Fields["spec"]}
		}
		if len(p.Backends) > first {
			p.Objects[o.ID()] = untyped.Fields{"spec": o.Fields["spec"]}
		} else {
			delete(p.Routes, o.ID())
		}
	}
}

func (p *Plan) findIngressBackends(o *untyped.Object) {
	add := func(field string, backend untyped.Fields, m Match) {
		if s := untyped.ServiceOfIngress(backend); s != nil {
			p.Backends = append(p.Backends, Backend{ObjectID: o.ID(), Field: field + ".service", Namespace: o.Namespace,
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

func (p *Plan) findRouteBackends(o *untyped.Object, hosts []string) {
	for i, rule := range o.Maps("spec", "rules") {
		const most = 64 // the API's limit for matches; its limit for hosts is lower
		if n := max(len(o.List("spec", "hostnames")), len(rule.List("matches"))); n > most {
			p.refuse(o, fmt.Sprintf("spec.rules[%d]", i), "found %d hosts or matches, allowed: at most %d", n, most)
			return
		}
		matches := matchesOf(rule, hosts)
		for j, ref := range rule.Maps("backendRefs") {
			if !untyped.IsService(ref) || ref["weight"] == float64(0) {
				continue
			}
			b := Backend{ObjectID: o.ID(), Field: fmt.Sprintf("spec.rules[%d].backendRefs[%d]", i, j), Matches: matches,
				Namespace: cmp.Or(ref.Text("namespace"), o.Namespace), Service: ref.Text("name"),
				Port: ref.Number("port")}
			b.Grant = p.grantFor(o, b.Namespace, b.Service)
			p.Backends = append(p.Backends, b)
		}
	}
}
