package fuzz

import (
	"fmt"
	"strings"
)

// intruder is the namespace of a tenant who means harm, and may only create objects there.
const intruder = "intruder"

var hostileActions = []action{{topicServices, 0.7, workStream, nil, (*generator).claimAddresses}}

// claimAddresses gives a Service of the intruder some addresses and ports that others may own.
func (g *generator) claimAddresses() {
	if !g.intruding {
		g.intruding = true
		g.useNamespace(intruder)
		g.add("pod %s/listener node=%s app=listener", intruder, g.node())
	}
	var addresses []string
	for range g.between(1, 3) {
		a := pick(g, g.balancerAddress(), g.address("172.18.0.5%d", "fd00:18::5%d", 7),
			g.address("172.18.0.6%d", "fd00:18::6%d", 4), g.address("10.96.0.1%d", "fd00:96::%d", 5),
			g.address("172.18.0.1%d", "fd00:18::1%d", 4), g.address("10.10.1.%d", "fd00:10:1::%d", 5))
		addresses = append(remove(addresses, a), a)
	}
	g.apply("claim", fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: claim, namespace: %s}\n%s\n",
		intruder,
		listenerSpec(addresses, pick(g, 80, 81, 4317, 10250, 10256, 30000), pick(g, 53, 80, 4317, g.tunnelPort()))))
}

// listenerSpec returns the spec of a Service of the intruder.
func listenerSpec(addresses []string, tcp, udp int) string {
	return fmt.Sprintf("spec: {selector: {app: listener}, externalIPs: [%s], ports: ["+
		"{name: tcp, port: %d, targetPort: 8080}, {name: udp, port: %d, protocol: UDP, targetPort: 8080}]}",
		strings.Join(addresses, ", "), tcp, udp)
}

func (g *generator) tunnelPort() int {
	if g.opts.Tunnel == "vxlan" {
		return 4789
	}
	return 6081
}

// stealAddresses has an older Service of the intruder name the addresses that a pool then gives to a Service and an
// Egress of others, with the Service's port and the port of the tunnels.
func (g *generator) stealAddresses() {
	first, second := g.stageAddresses()
	g.useNamespace(intruder)
	g.stagePod(intruder, g.node(), "app=listener")
	g.stageObject("Service", intruder+"/thief", "",
		listenerSpec([]string{`"` + first + `"`, `"` + second + `"`}, pick(g, 80, 80, 81), g.tunnelPort()))
	g.add("advance 2s")
	var pods []string
	for range 2 {
		pods = append(pods, g.stagePod(stage, g.node(), "app=victim"))
	}
	g.stagePool()
	g.stageObject("Service", stage+"/victim", "annotations: {service.antrea.io/external-ip-pool: stage}", fmt.Sprintf(
		"spec: {type: LoadBalancer, loadBalancerIP: %q, selector: {app: victim}, ports: [{port: 80, targetPort: "+
			"8080}]}",
		first))
	// Without a namespace selector the Egress applies to the intruder too, who may then use its address.
	to := pick(g, "{podSelector: {matchLabels: {app: victim}}}",
		"{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "+stage+"}}}")
	g.stageObject("Egress", "victim", "",
		fmt.Sprintf("spec: {appliedTo: %s, externalIPPool: stage, egressIP: %q}", to, second))
	g.add("settle")
	for i, pod := range pods {
		g.add("probe %s -> ext", pod)
		g.add("probe %s -> %s:%d", pod, g.inFamily(first, "["+first+"]"), 80+i)
	}
	g.add("probe %s -> %s:%d/udp", pods[0], g.inFamily(second, "["+second+"]"), g.tunnelPort())
}

// floodAddresses has the intruder name more external IPs than nodes serve, before a Service of others gets one.
func (g *generator) floodAddresses() {
	g.useNamespace(intruder)
	var addresses []string
	for i := range standIns + 2 {
		addresses = append(addresses, fmt.Sprintf("198.51.100.%d", i+1))
	}
	g.stageObject("Service", intruder+"/flood", "",
		fmt.Sprintf("spec: {externalIPs: [%s], ports: [{port: 80}]}", strings.Join(addresses, ", ")))
	g.add("advance 2s")
	n := g.node()
	pod := g.stagePod(stage, n, "app=victim")
	g.add("address %s add 192.0.2.41/32", n) // the Service needs a stand-in on a node that has the address
	g.atEnd("address %s del 192.0.2.41/32", n)
	g.stageObject("Service", stage+"/victim", "",
		"spec: {externalIPs: [192.0.2.41], selector: {app: victim}, ports: [{port: 80, targetPort: 8080}]}")
	g.add("settle")
	g.add("probe %s -> 192.0.2.41:80", pod)
}

// hostilePolicies gives the intruder policies whose rules get the same hash as another namespace's, if the seed has
// shortened the hash, or that exceed the budget of a namespace.
func (g *generator) hostilePolicies() {
	n := g.node()
	g.useNamespace(intruder)
	listener := g.stagePod(intruder, n, "app=listener")
	server := g.stagePod(stage, n, "app=vault")
	client := g.stagePod(stage, g.node(), "app=web")
	g.stageObject("NetworkPolicy", stage+"/vault", "", "spec: {podSelector: {matchLabels: {app: vault}}, "+
		"ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}")
	var rules []string
	for port := range 8 {
		rules = append(rules, fmt.Sprintf("{from: [{ipBlock: {cidr: 10.%d.0.0/16}}], ports: [{port: %d}]}", 3+port,
			8073+port))
	}
	if g.chance(15) {
		var except []string
		for i := range 1000 { // each exception splits the block into more than 100 networks
			except = append(except, fmt.Sprintf(`"%x::1/128"`, 0x2000+i))
		}
		rules = append(rules, `{from: [{ipBlock: {cidr: "::/0", except: [`+strings.Join(except, ", ")+"]}}]}")
	}
	g.stageObject("NetworkPolicy", intruder+"/many", "",
		"spec: {podSelector: {}, ingress: ["+strings.Join(rules, ", ")+"]}")
	g.add("settle")
	g.add("probe %s -> %s", client, server)
	g.add("probe %s -> %s", listener, server)
	g.add("probe %s -> %s", client, listener)
}
