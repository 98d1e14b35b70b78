package reach

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/plugin/portmap"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/sim"
)

// products has the words by which well-known ingress and gateway controllers appear in the names of classes, by the
// name that their Pods have in one of nameLabels.
var products = map[string]string{
	"ingress-nginx": "nginx", "nginx-ingress": "nginx", "rke2-ingress-nginx": "nginx", "traefik": "traefik",
	"haproxy-ingress": "haproxy", "kubernetes-ingress": "haproxy", "istio-ingressgateway": "istio",
	"ingressgateway": "istio", "contour": "contour", "kong": "kong", "emissary-ingress": "emissary", "envoy": "envoy",
}

var (
	// vendors has the words for products in domain names, such as projectcontour.io.
	vendors    = map[string]string{"projectcontour": "contour", "konghq": "kong", "envoyproxy": "envoy"}
	nameLabels = []string{"app.kubernetes.io/name", "app", "istio"}
	// gatewayLabels have the name of the Gateway that a Pod was created for.
	gatewayLabels = []string{"gateway.networking.k8s.io/gateway-name", "gateway.envoyproxy.io/owning-gateway-name"}
)

// wordsOf splits names at everything but letters and digits.
func wordsOf(names ...string) []string {
	return strings.FieldsFunc(strings.ToLower(strings.Join(names, " ")),
		func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// productsIn returns the well-known controllers that some names mention.
func productsIn(names ...string) (out []string) {
	for _, word := range wordsOf(names...) {
		word = cmp.Or(vendors[word], word)
		if slices.Contains(slices.Collect(maps.Values(products)), word) {
			out = union(out, word)
		}
	}
	return out
}

// serves says whether a Pod of the input is the controller of a route.
func (p *pod) serves(route plan.Route) policy.Match {
	for _, key := range gatewayLabels {
		if name := p.Labels[key]; slices.Contains(route.Gateways, name) {
			return policy.Yes
		} else if name != "" && len(route.Gateways) > 0 {
			return policy.No
		} else if name != "" {
			return policy.Maybe
		}
	}
	wanted, match := productsIn(route.Classes...), policy.No
	for _, key := range nameLabels {
		switch product := products[p.Labels[key]]; {
		case product == "", product == "envoy": // Envoy is also used for other things
		case slices.Contains(wanted, product):
			return policy.Yes
		case wanted == nil && !route.HasController:
			match = policy.Maybe
		}
	}
	return match
}

// controllers returns a Pod of each workload of the input that may be the controller of a route.
func (c *cluster) controllers(route plan.Route) []*pod {
	var by [policy.Yes + 1][]*pod
	for _, p := range c.everyPod {
		if p == p.of.pods[0] && p.of.assumed == nil && len(p.addresses) > 0 && c.unknown[p.node] == "" {
			match := p.serves(route)
			by[match] = append(by[match], p)
		}
	}
	found := by[policy.Yes]
	if found == nil {
		found = by[policy.Maybe]
	}
	// A chart gives its name to Jobs and default backends too. The controller is what clients outside can reach.
	for _, isLikely := range []func(*pod) bool{c.isExposed, func(p *pod) bool { return len(p.ports) > 0 }} {
		if slices.ContainsFunc(found, isLikely) {
			return slices.DeleteFunc(found, func(p *pod) bool { return !isLikely(p) })
		}
	}
	return found
}

func (c *cluster) isExposed(p *pod) bool {
	for _, svc := range c.serviceAt {
		if svc.Spec.Type != corev1.ServiceTypeClusterIP &&
			slices.ContainsFunc(svc.ports, func(sp *servicePort) bool { return slices.Contains(sp.pods, p) }) {
			return true
		}
	}
	return p.kind.hostNetwork || len(portmap.Ports(p.Pod)) > 0
}

// resembles says whether a policy that names an assumed Pod means the controller of a route. The name of a namespace
// in which the input has workloads says nothing.
func (c *cluster) resembles(n *neighbour, route plan.Route) policy.Match {
	if n.name == strangerName {
		return policy.Yes
	}
	names := []string{n.labels.String(), n.namespaceLabels.String()}
	isInhabited := slices.ContainsFunc(c.index.byNamespace[n.namespace], func(p *pod) bool { return p.of.assumed == nil })
	if !isInhabited {
		names = append(names, n.namespace, c.namespaces[n.namespace].String())
	}
	wanted, named, words := productsIn(route.Classes...), productsIn(names...), wordsOf(names...)
	isGeneric := slices.ContainsFunc(words, func(word string) bool {
		return strings.HasPrefix(word, "ingress") || strings.HasPrefix(word, "gateway")
	})
	switch isWanted := func(product string) bool { return wanted == nil || slices.Contains(wanted, product) }; {
	case slices.ContainsFunc(named, isWanted), named == nil && isGeneric && !isInhabited:
		return policy.Yes
	case named == nil && isGeneric:
		return policy.Maybe
	}
	return policy.No
}

// fromControllers returns what becomes of the connections from the controller of a route to the endpoints of a Service
// port. If several Pods of the input may be that controller, they must agree.
func (c *cluster) fromControllers(route plan.Route, sp *servicePort) *outcome {
	var o *outcome
	given := c.controllers(route)
	for _, from := range given {
		switch own := c.fromController(from, sp); {
		case o == nil:
			o = own
		case o.verdict() != own.verdict() || o.level() != own.level():
			return uncertain(o, because(Unknown, "The input does not say whether %s or %s is the controller of the "+
				"route, and policies treat them differently at %s", given[0].of.id, from.of.id, sp.id))
		}
	}
	if o == nil {
		o = c.fromAssumedController(route, sp)
	}
	if o.stopped && admitsByAddress(sp.destinations()...) {
		return uncertain(o, because(Unknown, "The Pods of %s admit networks by an ipBlock, and the input does not say "+
			"from which address its controller or load balancer dials", sp.id))
	}
	return o
}

func uncertain(o *outcome, why *cause) *outcome {
	o.certain, o.doubts = false, union(o.doubts, why)
	return o
}

// fromAssumedController returns the outcome of the assumed Pod that gets furthest, of those that may be the controller.
func (c *cluster) fromAssumedController(route plan.Route, sp *servicePort) *outcome {
	c.t.Assumed = union(c.t.Assumed, "the input has no ingress or gateway controller for the class of a route: it is "+
		"assumed to run in another namespace, or to be the Pod that a policy admits under such a name")
	var best *outcome
	rank := func(o *outcome) int { return 2*int(o.level()) - min(1, len(o.doubts)) }
	for _, w := range c.workloads {
		if w.assumed == nil || len(w.pods[0].addresses) == 0 {
			continue
		}
		match := c.resembles(w.assumed, route)
		if match == policy.No {
			continue
		}
		o := c.fromController(w.pods[0], sp)
		if match == policy.Maybe && o.passed {
			uncertain(o, because(Unknown, "The Pods of %s admit %s, which may or may not be the controller of the route",
				sp.id, w.assumed.title))
		}
		if best == nil || rank(o) > rank(best) {
			best = o
		}
	}
	if best == nil {
		return only(because(Unknown, "The input has no controller for the route to %s, and none could be assumed", sp.id))
	}
	return best
}

// fromController has a Pod dial the endpoints of a Service port. What fails for another reason than a policy is told
// in the line of the Service.
func (c *cluster) fromController(from *pod, sp *servicePort) *outcome {
	o := &outcome{}
	source, _ := c.world.PodSource(from.name)
	for _, d := range sp.destinations() {
		if source == nil || d.pod == nil || d.pod == from || c.unknown[d.pod.node] != "" || !from.hasFamily(d.addr) {
			continue
		}
		a := c.dialPod(sim.Flow{From: source}, c.address(from), d)
		if a.from = from; a.why == nil || a.why.verdict == Blocked {
			c.record(o, a)
		}
	}
	if o.tried == 0 {
		return only(nil)
	}
	for _, causes := range [][]*cause{o.causes, o.doubts} {
		for i, why := range causes {
			if why.of != nil {
				causes[i] = why.of(from)
			}
		}
	}
	return o
}
