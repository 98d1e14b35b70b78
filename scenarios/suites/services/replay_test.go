package services

import (
	"fmt"
	"slices"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/suite"
	"towtank/tank"
)

// changing is a Service with the ports 80 and port. Port 80 is always there, and always has an endpoint.
type changing struct {
	k      *tank.Tank
	replay suite.Replay

	kind           string
	port, oldPort  int
	target         int // of both ports
	endpoints      []string
	createdServers int
}

const nodePort = "node/n3:30080"

func (s *changing) apply() {
	By(fmt.Sprintf("applying a %s Service with the ports 80 and %d, to port %d", s.kind, s.port, s.target))
	exposed, status := "", ""
	if s.kind != "ClusterIP" {
		exposed = ", nodePort: 30080"
	}
	if s.kind == "LoadBalancer" {
		status = "status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}\n"
	}
	ports := fmt.Sprintf("[{name: fixed, port: 80, targetPort: %d%s}, {name: moving, port: %d, targetPort: %[1]d}]",
		s.target, exposed, s.port)
	s.k.Apply(service("type: "+s.kind+", "+selector+", ports: "+ports) + status)
}

func (s *changing) changeType() {
	others := slices.DeleteFunc([]string{"ClusterIP", "NodePort", "LoadBalancer"},
		func(kind string) bool { return kind == s.kind })
	s.kind = suite.Pick(s.replay, others...)
	s.apply()
}

func (s *changing) changePort() {
	s.oldPort, s.port = s.port, s.port+1+s.replay.IntN(100)
	s.apply()
}

func (s *changing) changeTarget() {
	s.target = map[int]int{8080: 9090, 9090: 8080}[s.target]
	s.apply()
}

func (s *changing) addEndpoint() {
	s.createdServers++
	pod, node := fmt.Sprint("default/server", s.createdServers), suite.Pick(s.replay, "n1", "n2", "n3")
	By("creating " + pod + " on " + node)
	s.k.CreatePod(pod, node, server...)
	s.endpoints = append(s.endpoints, pod)
}

// removeEndpoint leaves the Pod running, as in a graceful shutdown.
func (s *changing) removeEndpoint() string {
	i := s.replay.IntN(len(s.endpoints))
	pod := s.endpoints[i]
	s.endpoints = slices.Delete(s.endpoints, i, i+1)
	By("removing " + pod + " from the endpoints")
	return pod
}

func (s *changing) check() {
	var backends []string
	for _, pod := range s.endpoints {
		backends = append(backends, fmt.Sprint(pod, ":", s.target))
	}
	// With five endpoints, 100 connections miss one of them once in a billion runs.
	Expect(s.k.Connection("default/c1", fmt.Sprint(vip, ":", s.port), "count=100")).To(tank.BeSpreadOver(backends...))
	Expect(s.k.Connection("node/n2", vip+":80")).To(tank.BeAnsweredBy(backends...))
	Expect(s.k.Connection("default/c2", fmt.Sprint(vip, ":", s.oldPort))).To(tank.BeRejected())
	if s.kind == "ClusterIP" {
		Expect(s.k.Connection("ext", nodePort)).To(tank.BeRejected())
	} else {
		Expect(s.k.Connection("ext", nodePort)).To(tank.BeAnsweredBy(backends...))
	}
	if s.kind == "LoadBalancer" {
		Expect(s.k.Connection("ext", "lb/default/web:80")).To(tank.BeAnsweredBy(backends...))
	}
}

var _ = It("Replay: a Service loses no connection while its ports, type and endpoints change",
	suite.Core, Label("replay"), SpecPriority(1), func() {
		k := cluster()
		s := &changing{k: k, replay: suite.NewReplay(), kind: "ClusterIP", oldPort: 81, port: 82, target: 8080,
			endpoints: []string{"default/a", "default/b"}}
		s.addEndpoint()
		s.apply()
		fromPod := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		fromNode := k.Connection("node/n1", vip+":80").Stream("every=100ms")
		open := k.Connection("default/c2", vip+":80").Open()

		s.replay.Play(s.check, s.changeType, s.changeType, s.changePort, s.changeTarget, s.addEndpoint, s.addEndpoint,
			func() { k.SetPodReady(s.removeEndpoint(), false) }, func() { k.UnlabelPod(s.removeEndpoint(), "app") })

		Expect(fromPod).To(tank.ArriveFrom("default/c3"))
		Expect(fromNode).To(tank.LoseNothing())
		Expect(open).To(tank.BeAnswered())
	})
