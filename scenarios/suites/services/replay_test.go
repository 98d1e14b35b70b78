package services

import (
	"fmt"
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// changingService is the state of the replay: a Service with the fixed port 80 and a second TCP port that changes. Port
// 80 always exists, and always has an endpoint.
type changingService struct {
	k      *tank.Tank
	replay *suite.Replay

	kind           string
	port, oldPort  int
	target         int // the targetPort of both TCP ports
	endpoints      []string
	ready          int         // how many of the first endpoints were ready at the last check
	flow           tank.Socket // to the UDP port
	terminating    []string    // terminating endpoints, which still serve their open flows
	createdServers int
}

const nodePort = "node/n3:30080"

func (s *changingService) apply() {
	By(fmt.Sprintf("applying a %s Service with the ports 80 and %d, to port %d", s.kind, s.port, s.target))
	exposed := ""
	status := ""
	if s.kind != "ClusterIP" {
		exposed = ", nodePort: 30080"
	}
	if s.kind == "LoadBalancer" {
		status = "status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}\n"
	}
	ports := fmt.Sprintf("[{name: fixed, port: 80, targetPort: %d%s}, {name: moving, port: %d, targetPort: %[1]d}, "+
		"{name: udp, port: 53, protocol: UDP, targetPort: 8080}]", s.target, exposed, s.port)
	s.k.Apply(service("type: "+s.kind+", "+selector+", ports: "+ports) + status)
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
	s.target = map[int]int{8080: 9090, 9090: 8080}[s.target]
	s.apply()
}

func (s *changingService) addEndpoint() {
	s.createdServers++
	pod := fmt.Sprint("default/server", s.createdServers)
	node := suite.Pick(s.replay, suite.Nodes()...)
	By("creating " + pod + " on " + node)
	s.k.CreatePod(pod, node, server...)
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
	node := suite.Pick(s.replay, suite.Nodes()...)
	By("restarting the agent of " + node)
	s.k.RestartAgent(node)
}

func (s *changingService) check() {
	s.k.SettleWithin(2 * time.Minute) // kubelet backs off if an ADD meets a restarting agent
	s.ready = len(s.endpoints)
	var backends []string
	for _, pod := range s.endpoints {
		backends = append(backends, fmt.Sprint(pod, ":", s.target))
	}
	// With six endpoints, 130 connections miss one of them once in three billion runs.
	Expect(s.k.Connection("default/c1", fmt.Sprint(vip, ":", s.port), "count=130")).To(tank.BeSpreadOver(backends...))
	Expect(s.k.Connection("node/n2", vip+":80")).To(tank.BeAnsweredBy(backends...))
	Expect(s.k.Connection("default/c2", fmt.Sprint(vip, ":", s.oldPort))).To(tank.BeRejected())
	Expect(s.flow).To(tank.BeAnsweredBy(slices.Concat(s.endpoints, s.terminating)...))
	if s.kind == "ClusterIP" {
		Expect(s.k.Connection("ext", nodePort)).To(tank.BeRejected())
	} else {
		Expect(s.k.Connection("ext", nodePort)).To(tank.BeAnsweredBy(backends...))
	}
	if s.kind == "LoadBalancer" {
		Expect(s.k.Connection("ext", "lb/default/web:80")).To(tank.BeAnsweredBy(backends...))
	}
}

var _ = suite.Describe("Replay:", harness.Core, Label("replay"), SpecPriority(1), func() {
	It("a Service loses no connection while its ports, type and endpoints change", func() {
		k := populate(harness.Start(tank.Nodes(suite.Nodes()...), tank.With(proxyAll)))
		s := &changingService{k: k, replay: suite.NewReplay(k), kind: "ClusterIP", oldPort: 81, port: 82, target: 8080,
			endpoints: []string{"default/a", "default/b"}}
		s.addEndpoint()
		s.apply()
		fromPod := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		fromNode := k.Connection("node/n1", vip+":80").Stream("every=100ms")
		open := k.Connection("default/c2", vip+":80").Open()
		s.flow = k.Connection("default/c1", vip+":53/udp").Open()

		terminate := func(pod string) {
			k.TerminatePod(pod)
			s.terminating = append(s.terminating, pod)
		}
		check := func() {
			s.check()
			Expect(open).To(tank.BeAnswered())
		}
		check()
		s.replay.Play(check, s.changeType, s.changeType, s.changePort, s.changeTarget, s.restartAgent,
			s.addEndpoint, s.addEndpoint, s.addEndpoint, s.removeEndpoint(terminate),
			s.removeEndpoint(func(pod string) { k.SetPodReady(pod, false) }),
			s.removeEndpoint(func(pod string) { k.UnlabelPod(pod, "app") }))

		Expect(fromPod).To(tank.ArriveFrom("default/c3"))
		Expect(fromNode).To(tank.LoseNothing())
	})
})
