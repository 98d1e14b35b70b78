package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/try/lists"
	"towtank/internal/try/policy"
)

// A route of the Gateway API is served only by the listeners that it names and that accept it.

// attachRoute fills in which listeners serve a route, and returns the host names under which they do.
func (p *Plan) attachRoute(o *object, r *Route) (hosts []string) {
	var refusals []string
	wanted := o.Texts("spec", "hostnames")
	if wanted == nil {
		wanted = []string{AnyHost}
	}
	for i, parent := range o.Maps("spec", "parentRefs") {
		field := fmt.Sprintf("spec.parentRefs[%d]", i)
		key := cmp.Or(parent.Text("namespace"), o.namespace) + "/" + parent.Text("name")
		id, gateway := cmp.Or(parent.Text("kind"), "Gateway")+" "+key, p.gatewayOf(o, parent)
		r.Parents = append(r.Parents, id)
		if gateway == nil && p.lacksGateway(o, parent) {
			refusals = append(refusals, fmt.Sprintf("%s names %s, which is not in the input", field, id))
			continue
		} else if gateway == nil {
			r.HasAbsentParent, r.Doors, hosts = true, lists.Union(r.Doors, id), lists.Union(hosts, wanted...)
			continue
		}
		p.parentGateways[gateway] = true
		var reasons []string
		isServed := false
		for _, listener := range gateway.Maps("spec", "listeners") {
			if cmp.Or(parent.Text("sectionName"), listener.Text("name")) != listener.Text("name") ||
				cmp.Or(parent.Number("port"), listener.Number("port")) != listener.Number("port") {
				continue
			}
			common := commonHosts(wanted, cmp.Or(listener.Text("hostname"), AnyHost))
			why, match := p.listenerAdmits(gateway, listener, o)
			if match != policy.No && common == nil {
				why = "is only for the host " + listener.Text("hostname")
				match = policy.No
			}
			why = fmt.Sprintf("listener %s of %s %s", listener.Text("name"), id, why)
			if match == policy.No {
				reasons = append(reasons, why)
				continue
			} else if match == policy.Maybe {
				r.Doubt = why
			}
			isServed, hosts = true, lists.Union(hosts, common...)
			r.Ports = lists.Union(r.Ports, uint16(listener.Number("port")))
			r.Doors = lists.Union(r.Doors, id, fmt.Sprintf("port %d (%s) of %s", listener.Number("port"),
				listener.Text("protocol"), id))
		}
		if !isServed && reasons == nil {
			var listeners []string
			for _, l := range gateway.Maps("spec", "listeners") {
				listeners = append(listeners, fmt.Sprintf("%s on port %d", l.Text("name"), l.Number("port")))
			}
			reasons = []string{fmt.Sprintf("no listener of %s has the sectionName or port that %s names (it has %s)",
				id,
				field, cmp.Or(lists.Some(listeners), "none"))}
		}
		refusals = append(refusals, reasons...)
	}
	if hosts == nil && refusals != nil {
		r.Refusal = strings.Join(refusals, "; ")
	}
	if hosts == nil {
		return wanted
	}
	return hosts
}

// gatewayOf returns the Gateway that a parentRef names, or nil.
func (p *Plan) gatewayOf(route *object, parent Fields) *object {
	namespace := cmp.Or(parent.Text("namespace"), route.namespace)
	for _, gateway := range p.ofKind("Gateway", gatewayAPI) {
		if gateway.name == parent.Text("name") && gateway.namespace == namespace && isGateway(parent) {
			return gateway
		}
	}
	return nil
}

func isGateway(parent Fields) bool {
	return cmp.Or(parent.Text("kind"), "Gateway") == "Gateway" && cmp.Or(parent.Text("group"), gatewayAPI) == gatewayAPI
}

// lacksGateway reports whether the input should have the Gateway of a parentRef. Many inputs leave their Gateway to
// another team, so it must have a Gateway in that namespace, or one with that name.
func (p *Plan) lacksGateway(route *object, parent Fields) bool {
	namespace := cmp.Or(parent.Text("namespace"), route.namespace)
	isNear := func(o *object) bool { return o.namespace == namespace || o.name == parent.Text("name") }
	return isGateway(parent) && slices.ContainsFunc(p.ofKind("Gateway", gatewayAPI), isNear) &&
		p.UnreadIn(namespace, parent.Text("name")) == ""
}

// kindsByProtocol has the routes that a listener accepts if it lists none. Other protocols depend on the controller.
var kindsByProtocol = map[string][]string{"HTTP": {"HTTPRoute", "GRPCRoute"}, "HTTPS": {"HTTPRoute", "GRPCRoute"},
	"TLS": {"TLSRoute", "TCPRoute"}, "TCP": {"TCPRoute"}, "UDP": {"UDPRoute"}}

// listenerAdmits says whether the protocol and the allowedRoutes of a listener accept a route, and else why not.
func (p *Plan) listenerAdmits(gateway *object, listener Fields, route *object) (why string, _ policy.Match) {
	allowed := listener.Map("allowedRoutes")
	for _, kinds := range [][]string{kindsByProtocol[listener.Text("protocol")], fieldOfEach(allowed.Maps("kinds"), "kind")} {
		if kinds != nil && !slices.Contains(kinds, route.kind) {
			return "accepts only " + strings.Join(kinds, " and "), policy.No
		}
	}
	switch from := cmp.Or(allowed.Text("namespaces", "from"), "Same"); {
	case from == "All", from == "Same" && route.namespace == gateway.namespace:
		return "", policy.Yes
	case from != "Selector":
		return fmt.Sprintf("accepts no route of namespace %s (allowedRoutes.namespaces.from is %s)", route.namespace,
			from), policy.No
	}
	selector := allowed.Map("namespaces", "selector")
	described := p.byID["Namespace "+route.namespace]
	of := selectorSubject{namespace: route.namespace}
	isKnown := true
	if described != nil {
		of.namespaceLabels = decodeAs[metav1.ObjectMeta](described.Map("metadata")).Labels
	}
	selects := labelSelector(selector, func(key string) labelReader {
		if described == nil && key != corev1.LabelMetadataName {
			isKnown = false
			return nil
		}
		return namespaceLabel(key)
	})
	switch {
	case selector == nil || !selects(of):
		return "does not select namespace " + route.namespace + " (allowedRoutes.namespaces.selector)", policy.No
	case !isKnown:
		return "selects namespaces by their labels, and the input lacks Namespace " + route.namespace, policy.Maybe
	}
	return "", policy.Yes
}

// commonHosts returns the hosts that both a route and a listener are for.
func commonHosts(ofRoute []string, ofListener string) (out []string) {
	for _, host := range ofRoute {
		if hostMatches(ofListener, host) {
			out = append(out, host)
		} else if hostMatches(host, ofListener) {
			out = append(out, ofListener)
		}
	}
	return out
}
