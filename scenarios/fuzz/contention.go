package fuzz

import "fmt"

// poolAddresses returns the two usable addresses of the pool that tempPool creates.
func (g *generator) poolAddresses() (first, second string) {
	return g.inFamily("172.18.0.80", "fd00:18::80"), g.inFamily("172.18.0.81", "fd00:18::81")
}

// tempPool creates an ExternalIPPool that selects all nodes. The pool's first range is inside a Pod CIDR, so the
// controller must skip that range. endEpisode deletes the pool.
func (g *generator) tempPool() {
	first, second := g.poolAddresses()
	g.tempObject("ExternalIPPool", "stage", "", fmt.Sprintf(
		"spec: {ipRanges: [{cidr: %q}, {start: %q, end: %q}], nodeSelector: {}}",
		g.inFamily("10.10.1.8/30", "fd00:10:1::8/126"), first, second))
}

// tempEgress creates an Egress that selects the Pods with the label app=victim, and gets its address from the pool that
// tempPool creates. extraSpec holds additional YAML fields of the spec. endEpisode deletes the Egress.
func (g *generator) tempEgress(extraSpec string) {
	fields := joinNonEmpty(", ", "externalIPPool: stage", extraSpec)
	g.tempObject("Egress", "stage", "", "spec: {appliedTo: {podSelector: {matchLabels: {app: victim}}}, "+fields+"}")
}

// allNodesRefuse makes the kernel of every node reject a new Egress IP for a while. After the fault ends, one node must
// configure the address.
func (g *generator) allNodesRefuse() {
	g.tempPool()
	pod := g.tempPod(episodeNS, g.anyNode(), "app=victim")
	g.add("settle")
	g.add("fail * address count=%d", maxFailures)
	g.tempEgress("")
	g.add("advance %s", pick(g, "30s", "3m", "6m"))
	g.add("fail * clear")
	g.add("advance 5m") // the longest back-off
	g.settle()
	g.add("probe %s -> ext", pod)
}

// deleteWhileAgentDown deletes an Egress, its pool and a Service while one agent is down. The restarted agent must
// remove the leftover state from its node. Meanwhile two writes of one random kind, such as route changes, are set to
// fail.
func (g *generator) deleteWhileAgentDown() {
	n := g.anyNode()
	g.tempPool()
	g.tempEgress("bandwidth: {rate: 10M, burst: 20M}")
	g.tempObject("Service", episodeNS+"/gone", "", fmt.Sprintf("spec: {externalIPs: [%q], ports: [{port: 80}]}",
		g.inFamily("192.0.2.42", "2001:db8::42")))
	g.add("settle")
	g.add("agent %s kill", n)
	g.endEpisode()
	g.add("fail %s %s count=2", n, pick(g, "route", "switch", "iptables", "address", "meters"))
	g.add("agent %s start", n)
	g.add("advance 30s")
	g.add("fail %s clear", n)
	g.add("advance 30s")
	g.settle()
}
