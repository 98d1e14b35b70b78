package services

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// changingService is the state of the replay: a Service with the fixed port 80, a second TCP port that changes, and a
// UDP port. Port 80 always exists, and always has an endpoint. Each port has its own target port, and the servers
// listen on no others.
type changingService struct {
	harness.Variant
	k      *tank.Tank
	replay *suite.Replay

	kind          string
	port, oldPort int
	fixed, moving corev1.ContainerPort // the targets of the two TCP ports
	pool          string               // the ExternalIPPool of the load balancer, if it has one
	balancerIPs   []string
	endpoints     []string
	portOffsets   map[string]int32 // what each server adds to the numbers of the target ports
	ready         int              // how many of the first endpoints were ready at the last check
	flows         []tank.Socket    // to the UDP port
	terminating   []string         // terminating endpoints, which still serve their open flows
}

const nodePort = "node/n3:30080"

var (
	blue      = corev1.ContainerPort{Name: "blue", ContainerPort: 8100}
	green     = corev1.ContainerPort{Name: "green", ContainerPort: 8200}
	datagrams = corev1.ContainerPort{Name: "dns", ContainerPort: 8300, Protocol: corev1.ProtocolUDP}
)

func (s *changingService) clusterIPs() []string { return s.Each(vip, "fd00:96::100") }

func hostPort(ip string, port int) string { return net.JoinHostPort(ip, fmt.Sprint(port)) }

func (s *changingService) targetPort(target corev1.ContainerPort) string {
	if s.Has(harness.NamedPorts) {
		return target.Name
	}
	return fmt.Sprint(target.ContainerPort)
}

// backends returns each of the Pods with its number of the target port.
func (s *changingService) backends(pods []string, target corev1.ContainerPort) (list []string) {
	for _, pod := range pods {
		list = append(list, fmt.Sprint(pod, ":", target.ContainerPort+s.portOffsets[pod]))
	}
	return list
}

const changingManifest = `
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {%s}}
spec:
  type: %s
  ipFamilyPolicy: PreferDualStack
  clusterIP: %q
  clusterIPs: ['%s']
  selector: {app: web}
  ports:
  - {name: fixed, port: 80, targetPort: %s%s}
  - {name: moving, port: %d, targetPort: %s}
  - {name: udp, port: 53, protocol: UDP, targetPort: %s}
`

func (s *changingService) apply() {
	By(fmt.Sprintf("applying a %s Service with the ports 80 (%s) and %d", s.kind, s.fixed.Name, s.port))
	var annotation, exposed, status string
	if s.kind != "ClusterIP" {
		exposed = ", nodePort: 30080"
	}
	if s.kind == "LoadBalancer" && s.pool != "" {
		annotation = "service.antrea.io/external-ip-pool: " + s.pool
	} else if s.kind == "LoadBalancer" {
		status = "status: {loadBalancer: {ingress: [{ip: '" + strings.Join(s.balancerIPs, "'}, {ip: '") + "'}]}}\n"
	}
	ips := s.clusterIPs()
	s.k.Apply(fmt.Sprintf(changingManifest, annotation, s.kind, ips[0], strings.Join(ips, "', '"),
		s.targetPort(s.fixed), exposed, s.port, s.targetPort(s.moving), s.targetPort(datagrams)) + status)
}

func (s *changingService) changeType() {
	others := slices.DeleteFunc([]string{"ClusterIP", "NodePort", "LoadBalancer"},
		func(kind string) bool { return kind == s.kind })
	s.kind = suite.Pick(s.replay, others...)
	s.apply()
}

func (s *changingService) changePort() {
	s.oldPort, s.port = s.port, s.port+1+s.replay.IntN(100)
	s.apply()
}

func (s *changingService) changeTarget() {
	s.fixed, s.moving = s.moving, s.fixed
	s.apply()
}

func (s *changingService) addEndpoint() { s.addEndpointOn(suite.Pick(s.replay, s.Nodes()...)) }

func (s *changingService) addEndpointOn(node string) {
	pod := fmt.Sprint("default/server", len(s.portOffsets))
	var offset int32
	if s.Has(harness.NamedPorts) {
		offset = int32(len(s.portOffsets) % 3)
	}
	ports := []corev1.ContainerPort{blue, green, datagrams}
	for i := range ports {
		ports[i].ContainerPort += offset
	}
	By("creating " + pod + " on " + node)
	s.k.Apply(harness.Pod(pod, node, tank.Labels{"app": "web"}, ports...))
	s.portOffsets[pod] = offset
	s.endpoints = append(s.endpoints, pod)
}

// removeEndpoint returns a replay change that calls remove to take a random ready Pod out of the endpoints. The Pod
// keeps running, as in a graceful shutdown.
func (s *changingService) removeEndpoint(remove func(pod string)) func() {
	return func() {
		if s.ready == 1 { // the others may still be starting
			if len(s.endpoints) == 1 {
				s.addEndpoint()
			}
			s.check()
		}
		i := s.replay.IntN(s.ready)
		By("removing " + s.endpoints[i] + " from the endpoints")
		remove(s.endpoints[i])
		s.endpoints = slices.Delete(s.endpoints, i, i+1)
		s.ready--
	}
}

func (s *changingService) restartAgent() {
	node := suite.Pick(s.replay, s.Nodes()...)
	By("restarting the agent of " + node)
	s.k.RestartAgent(node)
}

func (s *changingService) check() {
	s.k.SettleWithin(2 * time.Minute) // kubelet backs off if an ADD meets a restarting agent
	s.ready = len(s.endpoints)
	reachFixed := tank.BeAnsweredBy(s.backends(s.endpoints, s.fixed)...)
	// With 22 connections for each endpoint, an endpoint gets none less than once in three billion runs.
	count := fmt.Sprint("count=", 22*len(s.endpoints))
	for _, ip := range s.clusterIPs() {
		Expect(s.k.Connection("default/c1", hostPort(ip, s.port), count)).
			To(tank.BeSpreadOver(s.backends(s.endpoints, s.moving)...))
		Expect(s.k.Connection("node/n2", hostPort(ip, 80))).To(reachFixed)
		Expect(s.k.Connection(s.endpoints[0], hostPort(ip, 80))).To(reachFixed)
		Expect(s.k.Connection("default/c2", hostPort(ip, s.oldPort))).To(tank.BeRejected())
	}
	suite.ExpectEach(s.flows, tank.BeAnsweredBy(s.backends(slices.Concat(s.endpoints, s.terminating), datagrams)...))
	for _, family := range s.Families() {
		if s.kind == "ClusterIP" {
			Expect(s.k.Connection("ext", nodePort, family)).To(tank.BeRejected())
		} else {
			Expect(s.k.Connection("ext", nodePort, family)).To(reachFixed)
		}
	}
	if s.kind == "LoadBalancer" {
		for _, ip := range s.balancerIPs {
			Expect(s.k.Connection("ext", hostPort(ip, 80))).To(reachFixed)
		}
	}
}

// startService starts a cluster with three clients, and a load balancer with three endpoints.
func startService(v harness.Variant) *changingService {
	k, replay := v.Start(proxyAll)
	s := &changingService{
		Variant: v, k: k, replay: replay, kind: "LoadBalancer", oldPort: 81, port: 82, fixed: blue, moving: green,
		balancerIPs: v.Each("192.0.2.10", "2001:db8::10"), portOffsets: map[string]int32{},
	}
	if v.Has(harness.VLANs) {
		pools, addresses := v.AddExternalIPPools(k.LabelNode("n2", tank.Labels{"front": "yes"}), "front")
		s.pool, s.balancerIPs = pools[0], addresses[:1]
	}
	k.Do("external ext next=n2").CreatePod("default/c1", "n1").CreatePod("default/c2", "n2")
	s.addEndpointOn("n1")
	v.UseIPPools(k)
	k.CreatePod("default/c3", "n3")
	s.addEndpointOn("n2")
	s.addEndpoint()
	s.apply()
	return s
}

var _ = harness.Replays("a Service loses no connection while its ports, type and endpoints change", replayUpdates)

func replayUpdates(v harness.Variant) {
	s := startService(v)
	k, ips := s.k, s.clusterIPs()
	fromPod := k.Connection("default/c3", hostPort(ips[0], 80)).Stream("every=100ms")
	fromNode := k.Connection("node/n1", hostPort(ips[len(ips)-1], 80)).Stream("every=100ms")
	var open []tank.Socket
	for _, ip := range ips {
		open = append(open, k.Connection("default/c2", hostPort(ip, 80)).Open())
		for _, client := range []string{"default/c1", "default/c3", "node/n2"} {
			s.flows = append(s.flows, k.Connection(client, hostPort(ip, 53)+"/udp").Open())
		}
	}

	terminate := func(pod string) {
		k.TerminatePod(pod)
		s.terminating = append(s.terminating, pod)
	}
	check := func() {
		s.check()
		suite.ExpectEach(open, tank.BeAnswered())
	}
	check()
	s.replay.Play(check, s.changeType, s.changeType, s.changePort, s.changeTarget, s.restartAgent,
		s.addEndpoint, s.addEndpoint, s.addEndpoint, s.removeEndpoint(terminate),
		s.removeEndpoint(func(pod string) { k.SetPodReady(pod, false) }),
		s.removeEndpoint(func(pod string) { k.UnlabelPod(pod, "app") }))

	Expect(fromPod).To(tank.ArriveFrom("default/c3"))
	Expect(fromNode).To(tank.LoseNothing())
}
