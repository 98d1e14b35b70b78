package plan

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/internal/try/plan/needs"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/sim/kube"
)

// observe extracts facts from the input objects, such as DNS settings and the Services that containers connect to. It
// stores them in p.World and in each Workload. It must run before assignAddresses and clean, because those methods
// overwrite or remove the fields that it reads.
func (p *Plan) observe() {
	p.findAPIServer()
	canBlockHosts := p.HasPolicies() || p.Foreign != nil
	p.Found = needs.Find(p.kept, p.byID, canBlockHosts)
	p.findMonitors()
	p.findServedNames()
	p.readSettings()
	p.RunsCilium = slices.ContainsFunc(p.all, func(o *untyped.Object) bool {
		return o.Group() == ciliumAPI || o.Pod().Text("metadata", "labels", "k8s-app") == "cilium"
	})
	p.RunsTowtank = p.Real.IsSet() || slices.ContainsFunc(p.all, func(o *untyped.Object) bool {
		return o.Group() == antreaAPI || strings.Contains(o.Name, untyped.AgentName)
	})
	p.translateForeignPolicies()
	p.checkNamedServices()
	bound := p.boundAccounts()
	for _, o := range p.kept {
		spec := o.Pod().Map("spec")
		if spec == nil {
			continue
		}
		p.observeWorkload(o, spec)
		p.observeDNS(o, spec)
		account := cmp.Or(spec.Text("serviceAccountName"), spec.Text("serviceAccount"), "default")
		w := p.workloadOf(o)
		w.HasRoleBinding = bound[o.Namespace+"/"+account] && spec["automountServiceAccountToken"] != false
		w.HasFixedNode = spec.Text("nodeName") != "" || spec.Text("nodeSelector", corev1.LabelHostname) != ""
		if o.Is(kube.KindPod) {
			w.Addresses = distinctAddresses(append([]string{o.Text("status", "podIP")},
				untyped.FieldOfEach(o.Maps("status", "podIPs"), "ip")...))
		}
	}
	p.observeNodes()
}

// boundAccounts returns the set of service accounts that are subjects of RBAC bindings, by namespace/name.
func (p *Plan) boundAccounts() map[string]bool {
	out := map[string]bool{}
	for _, o := range p.all {
		if o.Group() != "rbac.authorization.k8s.io" {
			continue
		}
		for _, s := range o.Maps("subjects") {
			if s.Text("kind") == "ServiceAccount" {
				out[cmp.Or(s.Text("namespace"), o.Namespace)+"/"+s.Text("name")] = true
			}
		}
	}
	return out
}

// observeWorkload records facts about the Pod or workload o, whose Pod spec is given. The facts are the ports of probes
// and lifecycle hooks, a Pod's creation time, and the controller's selector. The commands "towtank try --seen" and
// "towtank suggest" need them.
func (p *Plan) observeWorkload(o *untyped.Object, spec untyped.Fields) {
	w := p.workloadOf(o)
	for _, c := range slices.Concat(spec.Maps("containers"), spec.Maps("initContainers")) {
		for _, action := range []untyped.Fields{c.Map("readinessProbe"), c.Map("livenessProbe"), c.Map("startupProbe"),
			c.Map("lifecycle", "postStart"), c.Map("lifecycle", "preStop")} {
			for _, how := range []string{"httpGet", "tcpSocket", "grpc"} {
				port := action.Number(how, "port")
				name := action.Text(how, "port")
				for _, declared := range c.Maps("ports") {
					if name != "" && declared.Text("name") == name {
						port = declared.Number("containerPort")
					}
				}
				if port > 0 {
					w.ProbedPorts = append(w.ProbedPorts, port)
				}
			}
		}
	}
	owners := []string{cmp.Or(p.InputIDs[o.ID()], o.ID())}
	if o.Is(kube.KindPod) {
		owners = p.ownersOf(o)
		if created, err := time.Parse(time.RFC3339, o.Text("metadata", "creationTimestamp")); err == nil {
			w.Started = created
		}
	}
	for _, id := range owners {
		if owner := cmp.Or(p.byID[id], p.customObjects[id]); owner != nil && w.SelectorLabels == nil {
			w.SelectorLabels = owner.Map("spec", "selector", "matchLabels")
		}
	}
}

// podResolvers returns the DNS configuration of a Pod spec. The list servers has the name servers in the spec's
// dnsConfig if dnsPolicy is None, and is nil for any other policy. The flag bypassesClusterDNS is true if the Pod does
// not use the cluster's DNS by default: with dnsPolicy None or Default, or with hostNetwork unless dnsPolicy is
// ClusterFirstWithHostNet.
func podResolvers(spec untyped.Fields) (servers []netip.Addr, bypassesClusterDNS bool) {
	switch corev1.DNSPolicy(spec.Text("dnsPolicy")) {
	case corev1.DNSNone:
		return parseAddrs(spec.Texts("dnsConfig", "nameservers")...), true
	case corev1.DNSDefault:
		return nil, true
	case corev1.DNSClusterFirstWithHostNet:
		return nil, false
	}
	return nil, spec["hostNetwork"] == true
}

func distinctAddresses(texts []string) (out []netip.Addr) {
	const most = 16 // more than any Pod or node has
	for _, a := range parseAddrs(texts...) {
		if len(out) < most && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

func (p *Plan) observeNodes() {
	complete := true
	for _, n := range p.nodes {
		var given untyped.Fields
		if n.object != nil {
			given = n.object.Fields
		}
		var addresses []string
		for _, wanted := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
			for _, a := range given.Maps("status", "addresses") {
				if a.Text("type") == string(wanted) {
					addresses = append(addresses, a.Text("address"))
				}
			}
		}
		for _, pod := range n.pods {
			addresses = append(addresses, pod.Text("status", "hostIP"))
			addresses = append(addresses, untyped.FieldOfEach(pod.Maps("status", "hostIPs"), "ip")...)
		}
		if found := distinctAddresses(addresses); found != nil {
			p.NodeAddresses[n.name] = found
		}
		texts := given.Texts("spec", "podCIDRs")
		if len(texts) == 0 {
			texts = []string{given.Text("spec", "podCIDR")}
		}
		for _, text := range texts {
			network, err := netip.ParsePrefix(text)
			complete = complete && err == nil
			p.PodNetworks = append(p.PodNetworks, network.Masked())
		}
	}
	if !complete {
		p.PodNetworks = nil
	}
}

func (p *Plan) findAPIServer() {
	add := func(addresses []string, ports []untyped.Fields) {
		for _, port := range ports {
			if number := port.Number("port"); number >= 1 && number <= 65535 {
				for _, a := range parseAddrs(addresses...) {
					p.APIServer = append(p.APIServer, netip.AddrPortFrom(a, uint16(number)))
				}
				return // the API server has one port
			}
		}
	}
	for _, o := range p.all {
		switch {
		case o.Namespace != "default":
		case o.Is(kube.KindService) && o.Name == "kubernetes":
			p.APIServerIPs = clusterIPs(o)
		case o.Is(kube.KindEndpoints) && o.Name == "kubernetes":
			for _, subset := range o.Maps("subsets") {
				add(untyped.FieldOfEach(subset.Maps("addresses"), "ip"), subset.Maps("ports"))
			}
		case o.Is(kube.KindEndpointSlice) && o.Text("metadata", "labels", discoveryv1.LabelServiceName) == "kubernetes":
			var addresses []string
			for _, e := range o.Maps("endpoints") {
				addresses = append(addresses, e.Texts("addresses")...)
			}
			add(addresses, o.Maps("ports"))
		}
	}
	slices.SortFunc(p.APIServer, netip.AddrPort.Compare)
	slices.SortFunc(p.APIServerIPs, netip.Addr.Compare)
	p.APIServer, p.APIServerIPs = slices.Compact(p.APIServer), slices.Compact(p.APIServerIPs)
}

// findAPIServerBackends records the Services that the object o makes the API server call, and reports whether there are
// any. Such an object is a webhook configuration, an APIService, or a CRD with a conversion webhook.
func (p *Plan) findAPIServerBackends(o *untyped.Object) bool {
	before := len(p.APIServerBackends)
	call := func(field string, service untyped.Fields) {
		if service.Text("name") == "" {
			return
		}
		p.APIServerBackends = append(p.APIServerBackends, Backend{
			ObjectID: o.ID(), Field: field, Namespace: cmp.Or(service.Text("namespace"), "default"),
			Service: service.Text("name"), Port: cmp.Or(service.Number("port"), 443),
		})
	}
	var kept untyped.Fields // without certificates and schemas, which are large and change no connection
	switch {
	case o.Is("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"):
		var hooks []any
		for i, hook := range o.Maps("webhooks") {
			call(fmt.Sprintf("webhooks[%d].clientConfig.service", i), hook.Map("clientConfig", "service"))
			hook.Map("clientConfig").KeepOnly("service")
			hooks = append(hooks, map[string]any(hook))
		}
		kept = untyped.Fields{"webhooks": hooks}
	case o.Is("APIService"):
		call("spec.service", o.Map("spec", "service"))
		o.Map("spec").Remove("caBundle")
		kept = untyped.Fields{"spec": o.Fields["spec"]}
	case o.Is("CustomResourceDefinition") && o.Text("spec", "conversion", "strategy") == "Webhook":
		config := o.Map("spec", "conversion", "webhook", "clientConfig")
		call("spec.conversion.webhook.clientConfig.service", config.Map("service"))
		config.KeepOnly("service")
		o.Map("spec").KeepOnly("conversion")
		kept = untyped.Fields{"spec": o.Fields["spec"]}
	}
	if len(p.APIServerBackends) > before {
		p.Objects[o.ID()] = kept
	}
	return len(p.APIServerBackends) > before
}

// HasPolicies reports whether the simulated cluster has a NetworkPolicy or a ClusterNetworkPolicy.
func (p *Plan) HasPolicies() bool {
	return slices.ContainsFunc(p.kept,
		func(o *untyped.Object) bool { return o.Is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy) })
}

// Namespaces returns the sorted names of the namespaces that have a Namespace object, a workload or a Service in the
// input.
func (p *Plan) Namespaces() []string {
	has := map[string]bool{}
	for _, o := range p.all {
		if o.Is(kube.KindNamespace) {
			has[o.Name] = true
		} else if o.Pod() != nil || o.Is(kube.KindService) {
			has[o.Namespace] = true
		}
	}
	return slices.Sorted(maps.Keys(has))
}

// IsFromCluster reports whether the input object with the given ID was exported from a cluster. That is assumed if the
// object has a uid, a resourceVersion or a creationTimestamp.
func (p *Plan) IsFromCluster(id string) bool {
	o := cmp.Or(p.byID[id], p.customObjects[id])
	return o != nil && o.Live
}

// CheckTestable returns an error if the input yields no Pod and no Service, so that there is nothing to test. The error
// lists the kinds that were found, and explains what to render first.
func (p *Plan) CheckTestable() error {
	if p.podCount > 0 || slices.ContainsFunc(p.kept, func(o *untyped.Object) bool { return o.Is(kube.KindService) }) {
		return nil
	}
	counts := map[string]int{}
	advice := map[string]string{}
	for _, o := range p.all {
		counts[o.Kind]++
		if how := unchecked.RenderHints[o.Kind+" "+o.Group()]; how != "" && advice[o.Kind] == "" {
			if failure := p.Real.Referred[o.ID()]; failure != nil {
				how = failure.Error()
			}
			text := fmt.Sprintf("%s:%d: %s: %s", o.Manifest.File, o.Manifest.Line(""), o.ID(), how)
			advice[o.Kind] = escape.Line(text)
		}
	}
	var found, lines []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		found = append(found, escape.Line(fmt.Sprint(counts[kind], " ", kind)))
		if advice[kind] != "" {
			lines = append(lines, advice[kind])
		}
	}
	const shown = 10
	if len(found) > shown {
		found = append(found[:shown], "and more")
	}
	if len(lines) == 0 {
		lines = []string{"Pass the workloads and Services too. If a tool generates them, render them first."}
	} else {
		lines = append(lines, "Then pass the result, as in: helm template CHART | towtank try -")
	}
	return fmt.Errorf("%s: nothing to try: no Pod and no Service come of the input, which has %s\n%s",
		p.File.Name, strings.Join(found, ", "), strings.Join(lines, "\n"))
}
