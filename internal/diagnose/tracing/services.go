package tracing

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config/settings"
	"towtank/agent/services/serviceproxy"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// AsInstalled returns a copy of the simulation plan p in which Towtank's agents leave the same Service traffic to
// kube-proxy as they do in the real cluster. For this, it adds the real values of the agent settings proxyAll,
// skipServices and proxyLoadBalancerIPs. Without them, the simulated agents handle all Service traffic themselves.
//
// If the real cluster leaves no traffic to kube-proxy, AsInstalled returns p itself.
func AsInstalled(p *plan.Plan) *plan.Plan {
	var options []lang.Setting
	if p.Real.KubeProxy && !p.File.Sets("proxyAll") {
		options = append(options, lang.Setting{Key: "proxyAll", Value: "false"})
	}
	for _, name := range []string{"skipServices", "proxyLoadBalancerIPs"} {
		s := settings.Lookup(name)
		if real := p.Real.Settings; real != nil && !settings.SameValue(s.Value(&real.Settings), s.TankDefault()) {
			options = append(options, lang.Setting{Key: name, Value: settings.Format(s.Value(&real.Settings))})
		}
	}
	if options == nil {
		return p
	}
	copied := *p
	copied.Unsimulated = slices.DeleteFunc(slices.Clone(p.Unsimulated), func(s plan.UnsimulatedSetting) bool {
		return slices.ContainsFunc(options, func(option lang.Setting) bool { return option.Key == s.Name })
	})
	file := *p.File
	at := slices.IndexFunc(file.Lines, func(l lang.Line) bool {
		_, is := l.Step.(lang.Option)
		return is
	})
	line := lang.Line{Number: file.Lines[at].Number, Step: lang.Option{Settings: options}}
	file.Lines = slices.Insert(slices.Clone(file.Lines), at, line)
	copied.File = &file
	return &copied
}

// maxPaths limits how many combinations of receiving node and Service endpoint are tried for one connection. It applies
// only if the connection may arrive at several nodes. Above the limit, the verdict is reported as unknown.
const maxPaths = 500

// checkService checks whether the simulation can predict what happens to the connection f in the real cluster. If not,
// it stores the reason in x.Unknown. It does nothing unless f goes to a Service.
//
// For a real cluster, it tries each node at which the connection may arrive, each endpoint, and each likely kube-proxy
// configuration. A prediction is possible only if all attempts get the same verdict. If kube-proxy handles the
// connection, checkService also leaves kube-proxy's rules installed in the simulation, for the trace.
func (x *preparation) checkService(f sim.Flow) error {
	target := frontendAt(x.world, f)
	if target.service == nil {
		return nil
	}
	if !x.plan.Real.IsSet() {
		// A cluster of towtank serve has no other proxy, so there the simulated verdict is the real one.
		if proxy := x.proxyOf(target.service); proxy.Proxy != serviceproxy.Agent && !x.plan.Real.Served {
			const format = "Service %s/%s %s, and only the agents are simulated"
			x.Unknown = fmt.Sprintf(format, target.service.Namespace, target.service.Name, proxy)
		}
		return nil
	}
	entries := x.entryNodes(f, target)
	if !entries[0].Up() {
		return nil // the trace shows the drop, whichever proxy would serve the connection
	}
	if why := x.whyUnpredictable(f, target, entries); why != "" {
		x.Unknown = why
		return nil
	}
	if f.From.Ext != nil && entries[0] != nodeAt(x.world, f) && f.Next == nil {
		x.probe.Flow.Next = lang.NodeRef{Name: entries[0].Name()}
		x.Options = append(slices.Clip(x.Options), "next="+entries[0].Name())
	}
	taken, err := x.isHandledByKubeProxy(f, target, entries[0])
	if err != nil {
		return err
	}
	if !taken {
		return x.tryAgents(f, entries)
	}
	x.note("kube-proxy serves this connection. Its rules are not read, but derived from the Service.")
	x.Nodes = append(x.Nodes, entries[0].Name()) // its links reveal the mode of kube-proxy
	if err := x.tryKubeProxy(f, target, entries); err != nil {
		return err
	}
	install, _ := x.ruleset(f, target, entries[0]).steps(proxyConfig{})
	for _, step := range install {
		if err := x.runSetup(step); err != nil {
			return err
		}
	}
	return nil
}

// entryNodes returns the nodes that may be the first to handle the connection f to the Service port target. There are
// several candidates if the client is outside the cluster, no node has the destination address, and f names no next
// hop. The result has a node that is off only if no candidate is up.
func (x *preparation) entryNodes(f sim.Flow, target frontend) []*sim.Node {
	holder := nodeAt(x.world, f)
	switch {
	case f.From.Node != nil && target.kind != nodePort:
		return []*sim.Node{f.From.Node}
	case holder != nil:
		return []*sim.Node{holder}
	case f.Next != nil:
		return []*sim.Node{f.Next}
	}
	up := slices.DeleteFunc(slices.Clone(x.world.Nodes()), func(n *sim.Node) bool { return !n.Up() })
	if len(up) == 0 {
		return x.world.Nodes()
	}
	// A load balancer's health checks lead it to the nodes that have an endpoint.
	healthy := slices.DeleteFunc(slices.Clone(up), func(n *sim.Node) bool {
		healthChecked := target.kind == loadBalancerIP && target.isLocal()
		return !healthChecked || len(target.endpoints(x.world, f.To.Is6(), n.Name())) == 0
	})
	if len(healthy) > 0 {
		return healthy
	}
	return up
}

// whyUnpredictable returns the reason why the simulation cannot predict what happens to the connection f, or "" if it
// finds no reason. The parameter target is the Service port that f goes to, and entries lists the nodes at which f may
// arrive.
func (x *preparation) whyUnpredictable(f sim.Flow, target frontend, entries []*sim.Node) string {
	const nameIt = "name the node that receives it with next=NODE"
	id := target.service.Namespace + "/" + target.service.Name
	proxy := x.proxyOf(target.service)
	switch {
	case proxy.Proxy == serviceproxy.Other:
		return fmt.Sprintf("Service %s is served by the proxy %q, which is not simulated", id, proxy.Name)
	case target.proxied:
		return fmt.Sprintf("the load balancer of Service %s (ipMode Proxy) is not simulated; trace a node port", id)
	case target.kind == clusterIP && f.From.Ext != nil && f.Next == nil:
		return "an outside client reaches a ClusterIP only if it has a route to a node; " + nameIt
	case len(entries) > 1 && len(entries)*len(target.endpoints(x.world, f.To.Is6(), "")) > maxPaths:
		return "there are too many nodes and endpoints to try each way of the connection; " + nameIt
	}
	return ""
}

// proxyOf returns the proxy that serves the Service in the simulated cluster.
func (x *preparation) proxyOf(svc *corev1.Service) serviceproxy.Decision {
	options := x.world.Options()
	return serviceproxy.Decide(&options.Settings, svc)
}

func (x *preparation) ruleset(f sim.Flow, target frontend, n *sim.Node) *ruleset {
	return &ruleset{node: n, flow: f, frontend: target,
		all: target.endpoints(x.world, f.To.Is6(), ""), local: target.endpoints(x.world, f.To.Is6(), n.Name())}
}

// tryWithRules attempts the traced connection in the simulation with kube-proxy's rules in place, and returns the
// result. It installs the rules that the ruleset s generates for the kube-proxy configuration p, and removes them after
// the attempt.
func (x *preparation) tryWithRules(s *ruleset, p proxyConfig) (sent runner.Sent, err error) {
	install, remove := s.steps(p)
	run := func(steps []lang.Host) error {
		for _, step := range steps {
			if _, err := x.world.Exec(s.node, step.Text); err != nil {
				return fmt.Errorf("%s: %w", step, err)
			}
		}
		return nil
	}
	if err := run(install); err != nil {
		return sent, err
	}
	probe := x.probe
	if !probe.Flow.Next.IsZero() {
		probe.Flow.Next = lang.NodeRef{Name: s.node.Name()}
	}
	if sent, err = x.live.Try(probe); err != nil {
		return sent, err
	}
	return sent, run(remove)
}

// isHandledByKubeProxy reports whether kube-proxy, rather than Towtank's agent, handles the connection f to the Service
// port target. The parameter entry is the node at which f arrives.
//
// If the real cluster leaves any traffic of this Service to kube-proxy, the function simulates the connection, and
// checks whether it matches one of kube-proxy's Service rules.
func (x *preparation) isHandledByKubeProxy(f sim.Flow, target frontend, entry *sim.Node) (bool, error) {
	proxy := x.proxyOf(target.service).Proxy
	_, isLabelled := target.service.Labels[serviceproxy.Label] // kube-proxy ignores such a Service
	leavesTraffic := proxy == serviceproxy.KubeProxy ||
		(proxy == serviceproxy.Agent && x.plan.Real.KubeProxy && !isLabelled)
	if !leavesTraffic {
		return false, nil
	}
	// A node looks up a route before kube-proxy translates or rejects the node's own connection, so a route must exist.
	if target.kind == externalIP || target.kind == loadBalancerIP {
		if err := x.addRoutesTo(f.To); err != nil {
			return false, err
		}
	}
	sent, err := x.tryWithRules(x.ruleset(f, target, entry), proxyConfig{chainsFirst: true})
	return slices.ContainsFunc(sent.Way, func(l runner.TraceLine) bool {
		return strings.HasPrefix(l.Text, "-A "+servicesChain+" ") // a rule in the syntax of iptables-save
	}), err
}

// tryAgents sets x.Unknown if the verdict of the connection f depends on the Service endpoint that is picked, or on the
// node at which f arrives. It is for Services that Towtank's agents load-balance.
//
// It simulates f with every endpoint, at each of the nodes in entries. All endpoints matter, because a real switch
// picks one with a different hash than the simulator.
func (x *preparation) tryAgents(f sim.Flow, entries []*sim.Node) error {
	var first sim.Result
	for _, n := range entries {
		if !x.probe.Flow.Next.IsZero() {
			f.Next = n
		}
		branches, err := x.world.Branches(f)
		if err != nil {
			return err
		}
		for _, b := range branches {
			if first.Verdict == "" {
				first = b.Result
			}
			if b.Verdict == first.Verdict {
				continue
			}
			x.Unknown = dependsOnEndpoint(first, b.Result)
			if n != entries[0] {
				x.Unknown = dependsOnEntryNode(first, entries[0], b.Result, n)
			}
			return nil
		}
	}
	return nil
}

// tryKubeProxy sets x.Unknown if the verdict of the connection f depends on kube-proxy's configuration, on the endpoint
// that kube-proxy picks, or on the node at which f arrives. It simulates f with every configuration in proxyConfigs and
// every endpoint of the Service port target, at each of the nodes in entries.
//
// It also sets x.Unknown for cases that are not simulated, such as kube-proxy's IPVS mode.
func (x *preparation) tryKubeProxy(f sim.Flow, target frontend, entries []*sim.Node) error {
	entry := entries[0]
	switch {
	case x.plan.Real.IPVS:
		x.Unknown = "kube-proxy serves this connection in IPVS mode, which is not simulated"
		return nil
	case target.kind == nodePort && f.To != entry.Transport(f.To.Is6()):
		const format = "whether kube-proxy serves node ports on %s depends on its mode and its nodePortAddresses"
		x.Unknown = fmt.Sprintf(format, f.To)
		return nil
	}
	var first sim.Result
	for _, config := range proxyConfigs {
		for _, n := range entries {
			s := x.ruleset(f, target, n)
			p := config
			for ; p.endpoint < max(1, len(s.all), len(s.local)); p.endpoint++ {
				sent, err := x.tryWithRules(s, p)
				if err != nil {
					return err
				}
				if first.Verdict == "" {
					first = sent.Result
				}
				if sent.Result.Verdict == first.Verdict {
					continue
				}
				x.Unknown = dependsOnProxy(first, sent.Result, p)
				if config == (proxyConfig{}) && n != entry {
					x.Unknown = dependsOnEntryNode(first, entry, sent.Result, n)
				}
				return nil
			}
		}
	}
	return nil
}

// proxyConfigs are the kube-proxy configurations to try. The first is the most common.
var proxyConfigs = []proxyConfig{
	{}, {chainsFirst: true},
	{masquerading: withoutClusterCIDR}, {masquerading: withoutClusterCIDR, chainsFirst: true},
	{masquerading: masqueradeAll}, {masquerading: masqueradeAll, chainsFirst: true},
}

// dependsOnProxy returns a message that tells the user how a connection's verdict depends on kube-proxy's configuration
// or choice of endpoint. The connection has the result usualResult with the most common configuration, and the result
// otherResult with the configuration p.
func dependsOnProxy(usualResult, otherResult sim.Result, p proxyConfig) string {
	switch {
	case p.masquerading != withClusterCIDR:
		return fmt.Sprintf("the verdict is %s if kube-proxy %s, as with kubeadm and k3s, but %s if it %s",
			outcome(usualResult), withClusterCIDR, outcome(otherResult), p.masquerading)
	case p.chainsFirst:
		return fmt.Sprintf("the verdict depends on the mode of kube-proxy and the order of its rules: %s, or %s",
			outcome(usualResult), outcome(otherResult))
	}
	return dependsOnEndpoint(usualResult, otherResult)
}

func dependsOnEndpoint(a, b sim.Result) string {
	return fmt.Sprintf("the verdict depends on the endpoint that is picked: %s, but also %s", outcome(a), outcome(b))
}

func dependsOnEntryNode(a sim.Result, atA *sim.Node, b sim.Result, atB *sim.Node) string {
	return fmt.Sprintf("the verdict depends on the node that receives the connection: %s at %s, but %s at %s; "+
		"name one with next=NODE", outcome(a), atA.Name(), outcome(b), atB.Name())
}

// outcome returns the verdict of the simulated connection's result r as text. In parentheses, it adds the backend that
// answered a successful connection, or the reason why the connection was denied.
func outcome(r sim.Result) string {
	switch {
	case r.Verdict == sim.OK:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Backend)
	case r.Denied != nil:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Denied)
	}
	return string(r.Verdict)
}
