package fuzz

import (
	"fmt"
	"slices"
	"strings"
)

var trafficActions = []action{
	{topicTraffic, 3, trafficStream, nil, (*generator).probe},
	{topicTraffic, 1, trafficStream, func(g *generator) bool { return len(g.conns) < 4 }, (*generator).streamStart},
	{topicTraffic, 1, trafficStream, func(g *generator) bool { return len(g.streams) > 0 }, (*generator).streamStop},
}

// client returns a random source of traffic: a Pod, the external host or a node.
func (g *generator) client() string {
	if len(g.podOrder) > 0 && g.chance(60) {
		return g.anyPod()
	}
	if g.chance(40) {
		return "ext"
	}
	return "node/" + g.anyNode()
}

// probe adds a random probe. It has no expectation, because the reference model checks the result.
func (g *generator) probe() {
	from := g.client()
	to := g.destination(from)
	text := fmt.Sprintf("probe %s -> %s", from, to)
	if strings.HasSuffix(to, "/udp") || strings.HasSuffix(to, "/icmp") {
		// The reference model does not judge packets that are too long for the Pod's MTU.
		text += pick(g, "", " size=1430 df", " size=1450 df", " size=1450", " size=3000")
	}
	if !strings.HasSuffix(to, "/icmp") && g.chance(25) {
		// Few source ports, so that connections collide after NAT.
		text += fmt.Sprintf(" sport=%d", g.between(3001, 3003))
	}
	if from == "ext" {
		text += " next=" + g.anyNode()
	}
	g.add("%s", text)
}

// destination returns a random target for a probe from the given client: an address of a Service, a Pod, a host port, a
// node or the external host.
func (g *generator) destination(from string) string {
	if len(g.hostPortNodes) > 0 && g.chance(15) {
		return "node/" + pick(g, g.hostPortNodes...) + pick(g, ":4317", ":4317/udp")
	}
	for range 4 {
		switch g.rng.IntN(8) {
		case 0, 1, 2, 3:
			if len(g.services) == 0 {
				continue
			}
			s := g.anyService()
			p := pick(g, s.ports...)
			at := fmt.Sprintf(":%d/%s", p.number, p.proto)
			switch {
			case s.kind != "ClusterIP" && g.chance(40):
				return fmt.Sprintf("nodeport/%s/%s:%s", g.anyNode(), s.name, p.name)
			case s.balancerIP != "" && g.chance(50):
				return fmt.Sprintf("lb/%s%s", s.name, at)
			case s.pooled && g.chance(50): // the address may belong to this Service or to another
				return g.poolAddress() + at
			case from == "ext" && s.balancerIP == "":
				continue
			}
			return fmt.Sprintf("svc/%s%s", s.name, at)
		case 4, 5:
			if len(g.podOrder) > 0 && from != "ext" {
				return g.anyPod() + pick(g, "", "", ":8080/udp", "/icmp", ":9")
			}
		case 6, 7:
			if from != "ext" {
				return "ext" + pick(g, "", "", ":8080/udp")
			}
		}
	}
	return "node/" + g.anyNode()
}

// streamStart starts periodic traffic (a "stream" step) from a random Pod. The step states no expected result, so only
// the invariants check its packets. If there is no Pod, or two streams already run, streamStart adds a single probe
// instead.
func (g *generator) streamStart() {
	if len(g.podOrder) == 0 || len(g.streams) >= 2 {
		g.probe()
		return
	}
	g.counter++
	name := fmt.Sprintf("s%d", g.counter)
	from := g.anyPod()
	flow := ""
	if g.chance(50) {
		flow = " flow=one"
	}
	to := "ext"
	if len(g.services) > 0 && g.chance(50) {
		s := g.anyService()
		p := pick(g, s.ports...)
		to = fmt.Sprintf("svc/%s:%d/%s", s.name, p.number, p.proto)
	}
	g.add("stream %s %s -> %s every=%s%s", name, from, to, pick(g, "1s", "5s", "20s"), flow)
	g.streams = append(g.streams, name)
}

func (g *generator) streamStop() {
	s := pick(g, g.streams...)
	g.add("stream-stop %s", s)
	g.streams = remove(g.streams, s)
}

// addCanaries may create the canaries: two Pods and a Service that the random actions never touch. Changes to other
// objects must not disturb their traffic. Only scenarios whose faults cannot cause packet loss get canaries.
func (g *generator) addCanaries() {
	g.hasCanaries = g.harmlessFaultsOnly && g.chance(70)
	if !g.hasCanaries {
		return
	}
	g.add("namespace canary")
	g.add("pod canary/a node=%s canary=yes", g.nodes[0])
	last := g.nodes[len(g.nodes)-1]
	g.add("pod canary/b node=%s canary=yes", last)
	balancer := "192.0.2.99"
	if g.opts.IP == "v6" {
		balancer = `"2001:db8::99"`
	}
	g.apply("canary", "apiVersion: v1\nkind: Service\nmetadata: {name: canary, namespace: canary}\n"+
		"spec: {type: LoadBalancer, selector: {canary: \"yes\"}, ports: [{name: tcp, port: 80, targetPort: 8080}, "+
		"{name: udp, port: 53, protocol: UDP, targetPort: 8080}]}\n"+
		"status: {loadBalancer: {ingress: [{ip: "+balancer+"}]}}\n")
}

// startCanaries may start periodic traffic to or from the canary Pods, which the random actions never touch. That
// traffic must not lose a packet until stopCanaries ends it.
func (g *generator) startCanaries() {
	if !g.hasCanaries || g.chance(40) {
		return
	}
	g.counter++
	name := fmt.Sprintf("canary%d", g.counter)
	if g.opts.ProxyAll && g.opts.ProxyLoadBalancerIPs && g.chance(25) {
		// An open connection must keep working while its endpoint is not ready.
		g.add("stream %s ext -> lb/canary/canary:80 every=10s flow=one next=%s", name, g.anyNode())
		g.add("advance 1s")
		g.setCanariesReady(false)
		g.canaryStreams = append(g.canaryStreams, name)
		return
	}
	to := pick(g, "canary/b", "svc/canary/canary:80", "svc/canary/canary:53/udp", "ext")
	flow := pick(g, "", " flow=one")
	g.add("stream %s canary/a -> %s every=%s%s", name, to, pick(g, "2s", "10s"), flow)
	g.canaryStreams = append(g.canaryStreams, name)
}

func (g *generator) setCanariesReady(ready bool) {
	if g.canariesUnready != ready {
		return
	}
	g.canariesUnready = !ready
	g.add("pod-ready canary/a %t", ready)
	g.add("pod-ready canary/b %t", ready)
}

func (g *generator) stopCanaries() {
	for _, s := range slices.Clone(g.canaryStreams) {
		g.add("stream-stop %s expect lost<=0", s)
	}
	g.canaryStreams = nil
}
