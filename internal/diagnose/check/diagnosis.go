package check

import (
	"cmp"
	"fmt"
	"strings"

	"towtank/agent/config"
	"towtank/datapath/modes"
	"towtank/internal/peer"
	"towtank/scenarios/report"
)

// probeKey identifies the connectivity probes of one type from one node to another. The field row is the type, such as
// rowPods, and the other fields are node names.
type probeKey struct{ row, from, to string }

// diagnosis holds the data needed to find out why a connectivity probe failed: the state of the cluster, and the other
// probes that failed.
type diagnosis struct {
	*clusterState
	failed map[probeKey]*probe
}

// explain converts finished probes to Checks, and adds the likely cause to each failure.
func (f *clusterState) explain(list []*probe) []Check {
	j := diagnosis{f, map[probeKey]*probe{}}
	for _, t := range list {
		failed := !t.ok && !t.skipped
		if failed && t.node != "" && (t.from.inPodNetwork || t.row == rowNodes) {
			j.failed[probeKey{t.row, t.from.node, t.node}] = t
		}
	}
	var out []Check
	for _, t := range list {
		c := Check{What: t.row, From: t.from.name, To: t.to, OK: t.ok}
		if t.ok {
			c.Seen = t.observedSource()
		} else {
			c.Why = report.Sentence(strings.TrimSuffix(j.why(t), "."))
		}
		out = append(out, c)
	}
	return out
}

// why returns the most likely cause of the failed probe t, as text for the user. It considers broad causes first: an
// unhealthy node or agent, a network policy, and then the network between the nodes.
func (j diagnosis) why(t *probe) string {
	if t.skipped {
		return "the time was up before this connection was tested: raise --timeout, or lower --nodes"
	}
	a := t.from.node
	b := t.node
	for _, node := range []string{b, a} {
		if problem := j.nodeProblem(node); problem != "" {
			return problem
		}
	}
	if why := j.whyDenied(t); why != "" {
		return why
	}
	if t.row != rowNodes && b != "" && a != b && j.failed[probeKey{rowNodes, a, b}] != nil {
		return fmt.Sprintf("node %s does not reach node %s itself, so nothing does there", a, b)
	}
	failure := describeFailure(t)
	if t.wantSource.IsValid() {
		if a != b && j.failed[probeKey{rowPods, a, b}] != nil {
			return j.whyPodsUnreachable(a, b)
		}
		return whyEgress(t, failure)
	}
	switch t.row {
	case rowNodes:
		return fmt.Sprintf("%s does not reach the kubelet of %s at %s: %s", t.from.name, b, t.to, failure)
	case rowPods:
		if a != b {
			return j.whyPodsUnreachable(a, b)
		}
		return fmt.Sprintf("node %s does not reach a Pod of its own at %s: %s", a, t.flow.To, failure)
	case rowFull:
		if j.failed[probeKey{rowPods, a, b}] != nil {
			return j.whyPodsUnreachable(a, b)
		}
		const format = "the network between %s and %s carries small packets of Pods, but none of %d bytes with %s " +
			"around it: set a smaller mtu in the agent's settings"
		return fmt.Sprintf(format, min(a, b), max(a, b), t.flow.Size, j.describeTransport())
	case rowBulk:
		for _, simpler := range []string{rowPods, rowFull} {
			if cause := j.failed[probeKey{simpler, a, b}]; cause != nil {
				return j.why(cause)
			}
		}
		return j.whyBulkFailed(t)
	case rowTCP, rowUDP:
		if why := j.whyService(t, t.service); why != "" {
			return why
		}
		return fmt.Sprintf("%s reaches Pods, but not by the %s port of their Service at %s: %s",
			t.from.name, t.flow.Proto, t.to, failure)
	case rowNodePort:
		if why := j.whyService(t, t.service); why != "" {
			return why
		}
		return fmt.Sprintf("%s does not reach a Service by the node port %s: %s", t.from.name, t.to, failure)
	case rowDNS:
		if why := j.whyService(t, j.dnsName()); why != "" {
			return why
		}
		return fmt.Sprintf("%s asks for %s: %s", t.from.name, t.dnsName, failure)
	case rowAPI:
		return fmt.Sprintf("%s does not reach the API server by its Service default/kubernetes, %s: %s",
			t.from.name, t.to, failure)
	}
	return fmt.Sprintf("%s does not reach %s outside the cluster: %s", t.from.name, t.to, failure)
}

// whyPodsUnreachable returns the message that the two named nodes reach each other, but their Pods do not. The message
// has the node names in sorted order, so that both directions get the same text.
func (j diagnosis) whyPodsUnreachable(a, b string) string {
	const format = "%s and %s reach each other, but not each other's Pods: see whether something between them drops %s"
	return fmt.Sprintf(format, min(a, b), max(a, b), j.describeTransport())
}

// whyService checks whether the endpoints of the given Service (namespace/name) explain the failed probe t. It returns
// a message if no endpoint is ready, or if an endpoint is on a node whose Pods are unreachable from the probe's source
// node. It returns "" if the endpoints explain nothing.
func (j diagnosis) whyService(t *probe, service string) string {
	nodes := j.nodesByService[service]
	if len(nodes) == 0 {
		return fmt.Sprintf("no Pod behind the Service %s is ready", service)
	}
	for _, b := range nodes {
		if b != t.from.node && j.failed[probeKey{rowPods, t.from.node, b}] != nil {
			const format = "the Service %s leads to Pods on %s, which those of %s don't reach"
			return fmt.Sprintf(format, service, b, t.from.node)
		}
	}
	return ""
}

// describeTransport describes the packets that carry Pod traffic between nodes, for use in a message. For a tunnel, it
// names the protocol and the UDP port that a firewall must allow, as in "Geneve (UDP port 6081)".
func (f *clusterState) describeTransport() string {
	switch {
	case f.settings.TrafficMode != "" && f.settings.TrafficMode != config.Encap:
		return "packets with addresses of Pods"
	case f.encrypts():
		return fmt.Sprintf("WireGuard (UDP port %d)", config.WireGuardPort)
	case f.settings.TunnelType == modes.TunnelVXLAN:
		return "VXLAN (UDP port 4789)"
	}
	return "Geneve (UDP port 6081)"
}

// describeFailure describes how the probe t failed, as its client saw it.
func describeFailure(t *probe) string {
	switch {
	case t.err != nil:
		return t.err.Error()
	case t.result.Verdict == peer.Reject:
		return cmp.Or(t.result.Note, "it was refused")
	case t.result.Note != "":
		return t.result.Note
	}
	return fmt.Sprintf("no answer within %s", peer.AnswerWithin)
}
