package tracing

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/plan"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// AsInstalled returns a copy of a plan whose agents leave to kube-proxy what the real ones do. In the plan itself they
// stand in for kube-proxy.
func AsInstalled(p *plan.Plan) *plan.Plan {
	var settings []lang.Setting
	if p.Real.KubeProxy {
		settings = append(settings, lang.Setting{Key: "proxyAll", Value: "false"})
	}
	if len(p.Real.SkipServices) > 0 {
		settings = append(settings, lang.Setting{Key: "skipServices", Value: strings.Join(p.Real.SkipServices, ",")})
	}
	if settings == nil {
		return p
	}
	copied := *p
	file := *p.File
	at := slices.IndexFunc(file.Lines, func(l lang.Line) bool {
		_, is := l.Step.(lang.Option)
		return is
	})
	line := lang.Line{Number: file.Lines[at].Number, Step: lang.Option{Settings: settings}}
	file.Lines = slices.Insert(slices.Clone(file.Lines), at, line)
	copied.File = &file
	return &copied
}

// maxPaths is for how many pairs of an entry node and an endpoint a connection is tried, if it has several entry nodes.
const maxPaths = 500

// checkService handles a connection to a Service of a real cluster. It adds the rules of kube-proxy if they take the
// connection. Then it tries each choice that the real cluster may make, and sets Unknown if their verdicts differ.
func (x *preparation) checkService(f sim.Flow) error {
	target := frontendAt(x.world, f)
	if !x.plan.Real.IsSet() || target.service == nil {
		return nil
	}
	entries := x.entryNodes(f, target)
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
	x.Nodes = append(x.Nodes, entries[0].Name()) // its links tell the mode of kube-proxy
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

// entryNodes returns the nodes of which one is the first to see the Service's address.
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
	// A load balancer's health checks lead it to the nodes that have an endpoint.
	healthy := slices.DeleteFunc(slices.Clone(x.world.Nodes()), func(n *sim.Node) bool {
		return target.kind != loadBalancerIP || !target.isLocal() || len(target.endpoints(x.world, f.To.Is6(), n.Name())) == 0
	})
	if len(healthy) > 0 {
		return healthy
	}
	return x.world.Nodes()
}

// whyUnpredictable says why no simulation can tell what becomes of a connection, or returns "".
func (x *preparation) whyUnpredictable(f sim.Flow, target frontend, entries []*sim.Node) string {
	const nameIt = "name the node that receives it with next=NODE"
	id := target.service.Namespace + "/" + target.service.Name
	proxyName, foreign := target.service.Labels["service.kubernetes.io/service-proxy-name"]
	switch {
	case foreign:
		return fmt.Sprintf("Service %s is served by the proxy %q, which is not simulated", id, proxyName)
	case target.proxied:
		return fmt.Sprintf("the load balancer of Service %s (ipMode Proxy) is not simulated; trace a node port", id)
	case target.kind == clusterIP && f.From.Ext != nil && f.Next == nil:
		return "an outside client reaches a ClusterIP only if it has a route to a node; " + nameIt
	case len(entries) > 1 && len(entries)*len(target.endpoints(x.world, f.To.Is6(), "")) > maxPaths:
		return "there are too many nodes and endpoints to try each way of the connection; " + nameIt
	}
	return ""
}

func (x *preparation) ruleset(f sim.Flow, target frontend, n *sim.Node) *ruleset {
	return &ruleset{node: n, flow: f, frontend: target,
		all: target.endpoints(x.world, f.To.Is6(), ""), local: target.endpoints(x.world, f.To.Is6(), n.Name())}
}

// tryWithRules makes the connection while a node has the rules of kube-proxy.
func (x *preparation) tryWithRules(s *ruleset, p proxyConfig) (sent scenarios.Sent, err error) {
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

// isHandledByKubeProxy reports whether the connection comes to kube-proxy's rules before an agent translates it.
func (x *preparation) isHandledByKubeProxy(f sim.Flow, target frontend, entry *sim.Node) (bool, error) {
	skipped := slices.ContainsFunc(x.plan.Real.SkipServices, func(s string) bool {
		return s == target.service.Namespace+"/"+target.service.Name || slices.Contains(target.service.Spec.ClusterIPs, s)
	})
	if !x.plan.Real.KubeProxy && !skipped {
		return false, nil
	}
	// A node looks for a route before kube-proxy translates or refuses its connection.
	if target.kind == externalIP || target.kind == loadBalancerIP {
		if err := x.addRoutesTo(f.To); err != nil {
			return false, err
		}
	}
	sent, err := x.tryWithRules(x.ruleset(f, target, entry), proxyConfig{chainsFirst: true})
	return slices.ContainsFunc(sent.Way, func(l scenarios.TraceLine) bool {
		return strings.HasPrefix(l.Text, "-A "+servicesChain+" ") // a rule in the syntax of iptables-save
	}), err
}

// tryAgents tries each endpoint that the agents may pick. A real switch has another hash than the simulator.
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

// tryKubeProxy tries each configuration of kube-proxy, and each endpoint that it may pick.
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

// proxyConfigs are those of kube-proxy, the usual one first.
var proxyConfigs = []proxyConfig{
	{}, {chainsFirst: true},
	{masquerading: withoutClusterCIDR}, {masquerading: withoutClusterCIDR, chainsFirst: true},
	{masquerading: masqueradeAll}, {masquerading: masqueradeAll, chainsFirst: true},
}

// dependsOnProxy says on what of kube-proxy the verdict depends, given the first try whose verdict is not the usual one.
func dependsOnProxy(usual, other sim.Result, p proxyConfig) string {
	switch {
	case p.masquerading != withClusterCIDR:
		return fmt.Sprintf("the verdict is %s if kube-proxy %s, as with kubeadm and k3s, but %s if it %s",
			outcome(usual), withClusterCIDR, outcome(other), p.masquerading)
	case p.chainsFirst:
		return fmt.Sprintf("the verdict depends on the mode of kube-proxy and the order of its rules: %s, or %s",
			outcome(usual), outcome(other))
	}
	return dependsOnEndpoint(usual, other)
}

func dependsOnEndpoint(a, b sim.Result) string {
	return fmt.Sprintf("the verdict depends on the endpoint that is picked: %s, but also %s", outcome(a), outcome(b))
}

func dependsOnEntryNode(a sim.Result, atA *sim.Node, b sim.Result, atB *sim.Node) string {
	return fmt.Sprintf("the verdict depends on the node that receives the connection: %s at %s, but %s at %s; "+
		"name one with next=NODE", outcome(a), atA.Name(), outcome(b), atB.Name())
}

// outcome returns a verdict with who answered or denied the connection.
func outcome(r sim.Result) string {
	switch {
	case r.Verdict == sim.OK:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Backend)
	case r.Denied != nil:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Denied)
	}
	return string(r.Verdict)
}
