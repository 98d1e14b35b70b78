package fuzz

import (
	"fmt"
	"strings"

	"towtank/datapath/modes"
)

// intruderNamespace is the namespace of a malicious tenant, who can create objects only there.
const intruderNamespace = "intruder"

var hostileActions = []action{{topicServices, 0.7, objectStream, nil, (*generator).claimAddresses}}

// claimAddresses applies a Service in intruderNamespace whose externalIPs and ports may belong to other Services,
// Egresses, nodes or Pods.
func (g *generator) claimAddresses() {
	if !g.intruderHasPod {
		g.intruderHasPod = true
		g.useNamespace(intruderNamespace)
		g.add("pod %s/listener node=%s app=listener", intruderNamespace, g.anyNode())
	}
	var addresses []string
	for range g.between(1, 3) {
		a := pick(g, g.balancerAddress(), g.address("172.18.0.5%d", "fd00:18::5%d", 7),
			g.address("172.18.0.6%d", "fd00:18::6%d", 4), g.address("10.96.0.1%d", "fd00:96::%d", 5),
			g.address("172.18.0.1%d", "fd00:18::1%d", 4), g.address("10.10.1.%d", "fd00:10:1::%d", 5))
		addresses = append(remove(addresses, a), a)
	}
	g.apply("claim", fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: claim, namespace: %s}\n%s\n",
		intruderNamespace,
		listenerSpec(addresses, pick(g, 80, 81, 4317, 10250, 10256, 30000), pick(g, 53, 80, 4317, g.tunnelPort()))))
}

// listenerSpec returns the YAML spec of a malicious tenant's Service. The Service forwards one TCP port and one UDP
// port of the given external IPs to the Pods with the label app=listener.
func listenerSpec(addresses []string, tcp, udp int) string {
	return fmt.Sprintf("spec: {selector: {app: listener}, externalIPs: [%s], ports: ["+
		"{name: tcp, port: %d, targetPort: 8080}, {name: udp, port: %d, protocol: UDP, targetPort: 8080}]}",
		strings.Join(addresses, ", "), tcp, udp)
}

func (g *generator) tunnelPort() int {
	if g.opts.TunnelType == modes.TunnelVXLAN {
		return 4789
	}
	return 6081
}

// stealAddresses tests a malicious tenant who claims addresses in advance. The tenant's Service lists two addresses as
// externalIPs. A pool then assigns these addresses to a victim's Service and Egress. The malicious Service uses the
// nodes' tunnel port, and usually also the port of the victim's Service.
func (g *generator) stealAddresses() {
	first, second := g.poolAddresses()
	g.useNamespace(intruderNamespace)
	g.tempPod(intruderNamespace, g.anyNode(), "app=listener")
	g.tempObject("Service", intruderNamespace+"/thief", "",
		listenerSpec([]string{`"` + first + `"`, `"` + second + `"`}, pick(g, 80, 80, 81), g.tunnelPort()))
	g.add("advance 2s")
	var pods []string
	for range 2 {
		pods = append(pods, g.tempPod(episodeNS, g.anyNode(), "app=victim"))
	}
	g.tempPool()
	spec := fmt.Sprintf("spec: {type: LoadBalancer, loadBalancerIP: %q, selector: {app: victim}, "+
		"ports: [{port: 80, targetPort: 8080}]}", first)
	g.tempObject("Service", episodeNS+"/victim", "annotations: {service.antrea.io/external-ip-pool: stage}", spec)
	// Without a namespace selector, the Egress is not limited to the victim's namespace, so the intruder may use its
	// address.
	to := pick(g, "{podSelector: {matchLabels: {app: victim}}}",
		"{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "+episodeNS+"}}}")
	g.tempObject("Egress", "victim", "",
		fmt.Sprintf("spec: {appliedTo: %s, externalIPPool: stage, egressIP: %q}", to, second))
	g.add("settle")
	for i, pod := range pods {
		g.add("probe %s -> ext", pod)
		g.add("probe %s -> %s:%d", pod, g.inFamily(first, "["+first+"]"), 80+i)
	}
	g.add("probe %s -> %s:%d/udp", pods[0], g.inFamily(second, "["+second+"]"), g.tunnelPort())
}

// floodAddresses creates a malicious tenant's Service with more external IPs than the agents can serve. It then probes
// the external IP of a newer Service in another namespace.
func (g *generator) floodAddresses() {
	g.useNamespace(intruderNamespace)
	var addresses []string
	for i := range loweredStandIns + 2 {
		addresses = append(addresses, fmt.Sprintf("198.51.100.%d", i+1))
	}
	g.tempObject("Service", intruderNamespace+"/flood", "",
		fmt.Sprintf("spec: {externalIPs: [%s], ports: [{port: 80}]}", strings.Join(addresses, ", ")))
	g.add("advance 2s")
	n := g.anyNode()
	pod := g.tempPod(episodeNS, n, "app=victim")
	// on a node that has the address itself, the Service needs a stand-in (virtual) address
	g.add("address %s add 192.0.2.41/32", n)
	g.addCleanup("address %s del 192.0.2.41/32", n)
	g.tempObject("Service", episodeNS+"/victim", "",
		"spec: {externalIPs: [192.0.2.41], selector: {app: victim}, ports: [{port: 80, targetPort: 8080}]}")
	g.add("settle")
	g.add("probe %s -> 192.0.2.41:80", pod)
}

// hostilePolicies tests that a malicious tenant's NetworkPolicy does not affect another namespace. The policy has many
// rules, so its rule IDs collide with those of the other namespace if the scenario lowered the threshold ruleHashBits.
// Sometimes the policy also exceeds the limit on the size of one namespace's policies.
func (g *generator) hostilePolicies() {
	n := g.anyNode()
	g.useNamespace(intruderNamespace)
	listener := g.tempPod(intruderNamespace, n, "app=listener")
	server := g.tempPod(episodeNS, n, "app=vault")
	client := g.tempPod(episodeNS, g.anyNode(), "app=web")
	g.tempObject("NetworkPolicy", episodeNS+"/vault", "", "spec: {podSelector: {matchLabels: {app: vault}}, "+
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
	g.tempObject("NetworkPolicy", intruderNamespace+"/many", "",
		"spec: {podSelector: {}, ingress: ["+strings.Join(rules, ", ")+"]}")
	g.add("settle")
	g.add("probe %s -> %s", client, server)
	g.add("probe %s -> %s", listener, server)
	g.add("probe %s -> %s", client, listener)
}
