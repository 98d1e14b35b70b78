package tracing

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/app/try/plan"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// AsInstalled returns a copy of the simulation plan p in which the agents have the real cluster's proxyAll and
// skipServices settings. These agents leave the same traffic to kube-proxy as the real agents do. In the original plan,
// the agents also do the work of kube-proxy. If the real cluster leaves no traffic to kube-proxy, AsInstalled returns p
// itself.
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

// maxPaths limits how many combinations of receiving node and Service endpoint are tried for one connection. It applies
// only if the connection may arrive at several nodes. Above the limit, the verdict is reported as unknown.
const maxPaths = 500

// checkService checks whether the simulation can predict the verdict of the connection f to a Service of a real
// cluster. It tries each receiving node, endpoint and kube-proxy configuration that may apply, and sets x.Unknown if
// the verdicts differ. If kube-proxy handles the connection, checkService also installs kube-proxy's rules in the
// simulation.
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

// entryNodes returns the nodes at which the connection may first arrive with the Service's address as its destination.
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
		healthChecked := target.kind == loadBalancerIP && target.isLocal()
		return !healthChecked || len(target.endpoints(x.world, f.To.Is6(), n.Name())) == 0
	})
	if len(healthy) > 0 {
		return healthy
	}
	return x.world.Nodes()
}

// whyUnpredictable returns the reason why the simulation cannot predict the verdict of a connection to a Service, or ""
// if it finds none.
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

// tryWithRules installs the kube-proxy rules that s generates for the configuration p. It then attempts the connection
// in the simulation, removes the rules again, and returns the result of the attempt.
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

// isHandledByKubeProxy reports whether the connection reaches kube-proxy's rules before an agent translates it.
func (x *preparation) isHandledByKubeProxy(f sim.Flow, target frontend, entry *sim.Node) (bool, error) {
	skipped := slices.ContainsFunc(x.plan.Real.SkipServices, func(s string) bool {
		svc := target.service
		return s == svc.Namespace+"/"+svc.Name || slices.Contains(svc.Spec.ClusterIPs, s)
	})
	if !x.plan.Real.KubeProxy && !skipped {
		return false, nil
	}
	// A node looks up a route before kube-proxy translates or rejects the node's own connection, so a route must exist.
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

// tryAgents simulates a connection to a Service that Towtank's agents load-balance. It tries every endpoint at each of
// the given receiving nodes, and sets x.Unknown if the verdicts differ. All endpoints matter, because a real switch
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

// tryKubeProxy simulates a connection to a Service that kube-proxy handles. It tries every kube-proxy configuration and
// endpoint at each of the given receiving nodes. It sets x.Unknown if the verdicts differ, or if the case is not
// simulated, as with IPVS mode.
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

// dependsOnProxy returns the message for a verdict that depends on kube-proxy's configuration or choice of endpoint.
// usualResult is the connection's result with the most common configuration, and otherResult is its differing result
// with the configuration p.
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

// outcome formats the verdict of r, with the backend that answered or the reason for the denial.
func outcome(r sim.Result) string {
	switch {
	case r.Verdict == sim.OK:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Backend)
	case r.Denied != nil:
		return fmt.Sprintf("%s (%s)", r.Verdict, r.Denied)
	}
	return string(r.Verdict)
}
