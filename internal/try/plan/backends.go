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
			return class.name == name || name == "" && isDefault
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
		for _, gateway := range p.ofKind("Gateway", gatewayAPI) {
			if gateway.name == parent.Text("name") && gateway.namespace == cmp.Or(parent.Text("namespace"), o.namespace) {
				add(gateway.Text("spec", "gatewayClassName"), p.ofKind("GatewayClass", gatewayAPI), "controllerName")
			}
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

// findBackends notes where an object leads, if it is an Ingress or a route.
func (p *Plan) findBackends(o *object) {
	first := len(p.Backends)
	ingress := func(field string, backend Fields) {
		// Amazon's controller has actions in the place of Services.
		if s := backend.Map("service"); s != nil && s.Text("port", "name") != "use-annotation" {
			p.Backends = append(p.Backends, Backend{Of: o.id(), Field: field + ".service", Namespace: o.namespace,
				Service: s.Text("name"), Port: s.Number("port", "number"), PortName: s.Text("port", "name")})
		}
	}
	if o.is("Ingress") {
		ingress("spec.defaultBackend", o.Map("spec", "defaultBackend"))
	}
	for i, rule := range o.Maps("spec", "rules") {
		for j, path := range rule.Maps("http", "paths") {
			if o.is("Ingress") {
				ingress(fmt.Sprintf("spec.rules[%d].http.paths[%d].backend", i, j), path.Map("backend"))
			}
		}
		for j, ref := range rule.Maps("backendRefs") {
			if o.group() == gatewayAPI && strings.HasSuffix(o.kind, "Route") && ref.Text("group") == "" &&
				cmp.Or(ref.Text("kind"), "Service") == "Service" {
				b := Backend{Of: o.id(), Field: fmt.Sprintf("spec.rules[%d].backendRefs[%d]", i, j),
					Namespace: cmp.Or(ref.Text("namespace"), o.namespace), Service: ref.Text("name"), Port: ref.Number("port")}
				b.Grant = p.grantFor(o, b.Namespace, b.Service)
				p.Backends = append(p.Backends, b)
			}
		}
	}
	if len(p.Backends) > first {
		p.Routes[o.id()] = p.routeOf(o)
	}
	if len(p.Backends) > first || o.kind == "ReferenceGrant" && o.group() == gatewayAPI {
		p.Objects[o.id()] = Fields{"spec": o.Fields["spec"]}
	}
}
