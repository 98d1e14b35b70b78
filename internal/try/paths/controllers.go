package paths

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/pods/portmap"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim"
)

// products identifies well-known ingress and gateway controllers. A key is the value that a controller's Pods have in a
// label such as app.kubernetes.io/name (see nameLabels). The value is the word that appears in the names of the
// controller's IngressClasses and GatewayClasses.
var products = map[string]string{
	"ingress-nginx": "nginx", "nginx-ingress": "nginx", "rke2-ingress-nginx": "nginx", "traefik": "traefik",
	"haproxy-ingress": "haproxy", "kubernetes-ingress": "haproxy", "istio-ingressgateway": "istio",
	"ingressgateway": "istio", "contour": "contour", "kong": "kong", "emissary-ingress": "emissary", "envoy": "envoy",
}

var (
	// vendors maps words in domain names, such as projectcontour.io, to values of products.
	vendors    = map[string]string{"projectcontour": "contour", "konghq": "kong", "envoyproxy": "envoy"}
	nameLabels = []string{"app.kubernetes.io/name", "app", "istio"}
	// gatewayLabels are the keys of the labels that name the Gateway for which a Pod was created.
	gatewayLabels = []string{"gateway.networking.k8s.io/gateway-name", "gateway.envoyproxy.io/owning-gateway-name"}
)

// wordsOf splits the given names into lower-case words. Every character other than a letter or a digit is a separator.
func wordsOf(names ...string) []string {
	return strings.FieldsFunc(strings.ToLower(strings.Join(names, " ")),
		func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// productsIn returns the well-known ingress and gateway controllers, such as "nginx", that appear as a word in the
// given names.
func productsIn(names ...string) (out []string) {
	for _, word := range wordsOf(names...) {
		word = cmp.Or(vendors[word], word)
		if slices.Contains(slices.Collect(maps.Values(products)), word) {
			out = lists.Union(out, word)
		}
	}
	return out
}

// isController guesses whether Pod p is the ingress or gateway controller that serves the given Ingress or Gateway API
// route. It looks at the Pod's labels, and returns Yes, No or Maybe.
func isController(p *model.Pod, route plan.Route) policy.Match {
	for _, key := range gatewayLabels {
		if name := p.Labels[key]; slices.Contains(route.Gateways, name) {
			return policy.Yes
		} else if name != "" && len(route.Gateways) > 0 {
			return policy.No
		} else if name != "" {
			return policy.Maybe
		}
	}
	wanted := productsIn(route.Classes...)
	match := policy.No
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

// Controllers returns the Pods of the input manifests that are most likely to be the ingress or gateway controller of
// the given route. The result has at most one Pod of each workload.
func (c *Dialler) Controllers(route plan.Route) []*model.Pod {
	var by [policy.Yes + 1][]*model.Pod
	for _, p := range c.Cluster.EveryPod {
		if p == p.Of.Pods[0] && p.Of.Assumed == nil && len(p.Addresses) > 0 && c.Cluster.Unknown[p.Node] == "" {
			match := isController(p, route)
			by[match] = append(by[match], p)
		}
	}
	found := by[policy.Yes]
	if found == nil {
		found = by[policy.Maybe]
	}
	// A chart also gives its name to Jobs and default backends. The controller is the workload that outside clients can
	// reach.
	for _, isLikely := range []func(*model.Pod) bool{c.isExposed, func(p *model.Pod) bool { return len(p.Ports) > 0 }} {
		if slices.ContainsFunc(found, isLikely) {
			return slices.DeleteFunc(found, func(p *model.Pod) bool { return !isLikely(p) })
		}
	}
	return found
}

// isExposed reports whether p is behind a Service that is not of type ClusterIP, uses hostNetwork, or has a hostPort.
func (c *Dialler) isExposed(p *model.Pod) bool {
	for _, svc := range c.Facts.ServiceAt {
		if svc.Spec.Type != corev1.ServiceTypeClusterIP &&
			slices.ContainsFunc(svc.Ports, func(sp *facts.ServicePort) bool { return slices.Contains(sp.Pods, p) }) {
			return true
		}
	}
	return p.Network.HostNetwork || len(portmap.Ports(p.Pod)) > 0
}

// looksLikeController guesses whether Pod n is meant to be the ingress or gateway controller of the given route, and
// returns Yes, No or Maybe. Pod n is not in the input manifests: the simulation added it to test policies. The guess is
// based on the Pod's labels and namespace, with two special cases:
//   - The Pod without labels that represents all other namespaces always gets Yes.
//   - A Pod that shares a namespace with workloads of the input gets at most Maybe. A controller rarely runs in such a
//     namespace, so the policy rule that selects the Pod probably lacks a namespaceSelector by mistake.
func (c *Dialler) looksLikeController(n *model.AssumedPod, route plan.Route) policy.Match {
	if n.Name == model.OtherNamespacePodName {
		return policy.Yes
	}
	ofPod := n.Labels.String()
	ofNamespace := n.Namespace + " " + c.Cluster.Namespaces[n.Namespace].String()
	best := policy.Yes
	if slices.ContainsFunc(c.Cluster.ByNamespace[n.Namespace], func(p *model.Pod) bool { return p.Of.Assumed == nil }) {
		ofNamespace, best = "", policy.Maybe
	}
	wanted := productsIn(route.Classes...)
	named := productsIn(ofPod, ofNamespace)
	isWanted := func(product string) bool { return wanted == nil || slices.Contains(wanted, product) }
	isGeneric := func(word string) bool {
		return strings.HasPrefix(word, "ingress") || strings.HasPrefix(word, "gateway")
	}
	// A label that was made for the controller has such a word in its key, or as its value. An application may have one
	// in its name, as payment-gateway has.
	isMarked := slices.ContainsFunc(lists.SortedKeys(n.Labels), func(key string) bool {
		value := n.Labels[key]
		return slices.ContainsFunc(wordsOf(key), isGeneric) || isGeneric(value) || strings.Contains(value, "ingress")
	})
	isOfGateway := func(key string) bool { return slices.Contains(route.Gateways, n.Labels[key]) }
	switch {
	case slices.ContainsFunc(named, isWanted), slices.ContainsFunc(gatewayLabels, isOfGateway),
		named == nil && (slices.ContainsFunc(wordsOf(ofNamespace), isGeneric) || isMarked):
		return best
	case named == nil && slices.ContainsFunc(wordsOf(ofPod), isGeneric):
		return policy.Maybe
	}
	return policy.No
}

// fromControllers tests whether the controller of an Ingress or Gateway API route can reach the endpoints of Service
// port sp, and returns the outcome. The controller has to be guessed. The outcome is therefore marked as uncertain if
// it depends on which Pod or proxy is the controller, or on the controller's address.
func (c *Dialler) fromControllers(route plan.Route, sp *facts.ServicePort) *facts.Outcome {
	if o := c.fromCiliumProxy(route, sp); o != nil {
		return o
	}
	var o *facts.Outcome
	given := c.Controllers(route)
	for _, from := range given {
		switch own := c.fromController(from, sp); {
		case o == nil:
			o = own
		case o.Verdict() != own.Verdict() || o.Level() != own.Level():
			return addDoubt(o, facts.Because(facts.Unknown,
				"The input does not say whether %s or %s is the controller of the "+
					"route, and policies treat them differently at %s", given[0].Of.ID, from.Of.ID, sp.ID))
		}
	}
	if o == nil {
		o = c.fromAssumedController(route, sp)
		// A proxy on the nodes is no Pod, so policies may treat it in another way.
		for _, d := range sp.Destinations() {
			if !d.Pod.IsComputed(policy.Ingress) || productsIn(route.Classes...) != nil {
				continue
			}
			node := model.End{Addr: c.Cluster.Gateway(d.Pod.Node, policy.Family(d.Addr))}
			proxy := c.Judge.Decide(judge.Link{From: node, To: d}, c.Cluster.Real)
			if proxy.Doubt != nil || (proxy.Blocked == nil) != o.Passed {
				return addDoubt(o, facts.Because(facts.Unknown, "The input does not say whether the controller "+
					"of the route to %s is a Pod, or a proxy on the nodes such as Cilium's", sp.ID))
			}
		}
	}
	if o.Stopped && judge.AdmitsByAddress(sp.Destinations()...) {
		return addDoubt(o, facts.Because(facts.Unknown,
			"The Pods of %s admit networks by an ipBlock, and the input does not say "+
				"from which address its controller or load balancer dials", sp.ID))
	}
	return o
}

// addDoubt marks the outcome o as uncertain for the given reason: it adds the reason to o.Doubts and clears o.Certain.
// It returns o.
func addDoubt(o *facts.Outcome, why *facts.Cause) *facts.Outcome {
	o.Certain, o.Doubts = false, lists.Union(o.Doubts, why)
	return o
}

// fromAssumedController handles a route whose ingress or gateway controller is not in the input manifests. It looks for
// possible controllers among the Pods that the simulation added to test policies. It connects from each possible
// controller to the endpoints of Service port sp, and returns the most successful outcome.
func (c *Dialler) fromAssumedController(route plan.Route, sp *facts.ServicePort) *facts.Outcome {
	c.Facts.Assumptions = lists.Union(c.Facts.Assumptions,
		"the input has no ingress or gateway controller for the class of a route: it is "+
			"assumed to run in another namespace, or to be the Pod that a policy admits under such a name")
	var best *facts.Outcome
	rank := func(o *facts.Outcome) int { return 2*int(o.Level()) - min(1, len(o.Doubts)) }
	for _, w := range c.Cluster.Workloads {
		if w.Assumed == nil || w.IsIdle() || len(w.Pods[0].Addresses) == 0 {
			continue
		}
		match := c.looksLikeController(w.Assumed, route)
		if match == policy.No {
			continue
		}
		o := c.fromController(w.Pods[0], sp)
		if match == policy.Maybe && o.Passed {
			advice := "Add the controller to the input"
			if w.Assumed.Namespace == sp.Namespace {
				advice = "If the controller runs in another namespace, select that with a namespaceSelector"
			}
			addDoubt(o, facts.Because(facts.Unknown, "The Pods of %s admit %s, which may or may not be the "+
				"controller of the route. %s", sp.ID, w.Assumed.Title, advice))
		}
		if best == nil || rank(o) > rank(best) {
			best = o
		}
	}
	if best == nil {
		return facts.Only(facts.Because(facts.Unknown,
			"The input has no controller for the route to %s, and none could be assumed", sp.ID))
	}
	return best
}

// fromController simulates connections from the given ingress or gateway controller Pod to the endpoints of Service
// port sp, and returns their outcome. It ignores failures that no policy causes, because the results for the Service
// itself report those.
func (c *Dialler) fromController(from *model.Pod, sp *facts.ServicePort) *facts.Outcome {
	o := &facts.Outcome{}
	source := c.sourceOf(from)
	for _, d := range sp.Destinations() {
		if source == nil || d.Pod == nil || d.Pod == from || c.Cluster.Unknown[d.Pod.Node] != "" ||
			!from.HasFamily(d.Addr) {
			continue
		}
		a := c.dialPod(sim.Flow{From: source}, from.Address, d)
		a.from = from
		if a.cause == nil || a.cause.Verdict == facts.Blocked {
			c.Record(o, a)
		}
	}
	if o.Tried == 0 {
		return facts.Only(nil)
	}
	for _, causes := range [][]*facts.Cause{o.Causes, o.Doubts} {
		for i, why := range causes {
			if why.Of != nil {
				causes[i] = why.Of(from)
			}
		}
	}
	return o
}
