package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// A Gateway API route is served only by the listeners that its parentRefs select and that accept the route.

// attachRoute finds the Gateway listeners that serve the Gateway API route o, and records them in r. It returns the
// host names under which the listeners serve the route. If no listener accepts the route, it returns the route's own
// host names.
func (p *Plan) attachRoute(o *untyped.Object, r *Route) (hosts []string) {
	var refusals []string
	wanted := o.Texts("spec", "hostnames")
	if wanted == nil {
		wanted = []string{AnyHost}
	}
	for i, parent := range o.Maps("spec", "parentRefs") {
		field := fmt.Sprintf("spec.parentRefs[%d]", i)
		key := cmp.Or(parent.Text("namespace"), o.Namespace) + "/" + parent.Text("name")
		id, gateway := cmp.Or(parent.Text("kind"), "Gateway")+" "+key, p.gatewayOf(o, parent)
		r.Parents = append(r.Parents, id)
		if gateway == nil && p.lacksGateway(o, parent) {
			refusals = append(refusals, fmt.Sprintf("%s names %s, which is not in the input", field, id))
			continue
		} else if gateway == nil {
			r.HasAbsentParent = true
			r.Listeners = lists.Union(r.Listeners, id)
			hosts = lists.Union(hosts, wanted...)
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
			isServed = true
			hosts = lists.Union(hosts, common...)
			r.Ports = lists.Union(r.Ports, uint16(listener.Number("port")))
			r.Listeners = lists.Union(r.Listeners, id, fmt.Sprintf("port %d (%s) of %s", listener.Number("port"),
				listener.Text("protocol"), id))
		}
		if !isServed && reasons == nil {
			var listeners []string
			for _, l := range gateway.Maps("spec", "listeners") {
				listeners = append(listeners, fmt.Sprintf("%s on port %d", l.Text("name"), l.Number("port")))
			}
			reasons = []string{fmt.Sprintf("no listener of %s has the sectionName or port that %s names (it has %s)",
				id,
				field, cmp.Or(lists.Summarize(listeners), "none"))}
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

// gatewayOf returns the Gateway that the argument parent names, or nil if the input has no such Gateway. The argument
// is an entry in the route's parentRefs.
func (p *Plan) gatewayOf(route *untyped.Object, parent untyped.Fields) *untyped.Object {
	namespace := cmp.Or(parent.Text("namespace"), route.Namespace)
	for _, gateway := range p.ofKind("Gateway", untyped.GatewayAPI) {
		if gateway.Name == parent.Text("name") && gateway.Namespace == namespace && isGateway(parent) {
			return gateway
		}
	}
	return nil
}

func isGateway(parent untyped.Fields) bool {
	return cmp.Or(parent.Text("kind"), "Gateway") == "Gateway" &&
		cmp.Or(parent.Text("group"), untyped.GatewayAPI) == untyped.GatewayAPI
}

// lacksGateway reports whether a reference to a Gateway that is not in the input is probably a mistake. The argument
// parent is that reference, an entry in the route's parentRefs.
//
// A missing Gateway is normal if another team owns it. So the result is true only if the input has another Gateway with
// the same namespace or name. It is false if manifests that were not rendered, such as a Helm chart, may create the
// Gateway.
func (p *Plan) lacksGateway(route *untyped.Object, parent untyped.Fields) bool {
	namespace := cmp.Or(parent.Text("namespace"), route.Namespace)
	isNear := func(o *untyped.Object) bool { return o.Namespace == namespace || o.Name == parent.Text("name") }
	return isGateway(parent) && slices.ContainsFunc(p.ofKind("Gateway", untyped.GatewayAPI), isNear) &&
		p.UnreadIn(namespace, parent.Text("name")) == ""
}

// kindsByProtocol maps the protocol of a Gateway listener to the route kinds that the listener can accept. For a
// protocol that is not listed, the accepted kinds depend on the controller.
var kindsByProtocol = map[string][]string{"HTTP": {"HTTPRoute", "GRPCRoute"}, "HTTPS": {"HTTPRoute", "GRPCRoute"},
	"TLS": {"TLSRoute", "TCPRoute"}, "TCP": {"TCPRoute"}, "UDP": {"UDPRoute"}}

// listenerAdmits checks whether a listener of the gateway accepts the route, judging by the listener's protocol and
// allowedRoutes. The answer is policy.Maybe if it depends on the labels of a Namespace that the input lacks. Unless the
// answer is policy.Yes, the string "why" gives the reason.
func (p *Plan) listenerAdmits(gateway *untyped.Object, listener untyped.Fields,
	route *untyped.Object) (why string, _ policy.Match) {
	allowed := listener.Map("allowedRoutes")
	listedKinds := untyped.FieldOfEach(allowed.Maps("kinds"), "kind")
	for _, kinds := range [][]string{kindsByProtocol[listener.Text("protocol")], listedKinds} {
		if kinds != nil && !slices.Contains(kinds, route.Kind) {
			return "accepts only " + strings.Join(kinds, " and "), policy.No
		}
	}
	switch from := cmp.Or(allowed.Text("namespaces", "from"), "Same"); {
	case from == "All", from == "Same" && route.Namespace == gateway.Namespace:
		return "", policy.Yes
	case from != "Selector":
		return fmt.Sprintf("accepts no route of namespace %s (allowedRoutes.namespaces.from is %s)", route.Namespace,
			from), policy.No
	}
	selector := allowed.Map("namespaces", "selector")
	described := p.byID["Namespace "+route.Namespace]
	of := selectorSubject{namespace: route.Namespace}
	isKnown := true
	if described != nil {
		of.namespaceLabels = untyped.DecodeAs[metav1.ObjectMeta](described.Map("metadata")).Labels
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
		return "does not select namespace " + route.Namespace + " (allowedRoutes.namespaces.selector)", policy.No
	case !isKnown:
		return "selects namespaces by their labels, and the input lacks Namespace " + route.Namespace, policy.Maybe
	}
	return "", policy.Yes
}

// commonHosts returns the host names that both a route and a Gateway listener accept. The list ofRoute has the route's
// host names, and ofListener is the listener's host name. Any of these names may have a wildcard.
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
