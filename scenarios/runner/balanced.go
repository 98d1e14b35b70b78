package runner

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner/balancer"
	"towtank/scenarios/runner/lbstream"
	"towtank/sim"
	"towtank/sim/packet"
)

// balancedStream is a Stream through a cloud's load balancer.
type balancedStream struct {
	*lbstream.Stream
	balancer balancer.Balancer
	// realStreams has the ordinary streams to the node ports of real nodes, by the node's name.
	realStreams map[string]realStream
	// result is set by Stop.
	result lbstream.Result
}

func (b *balancedStream) Stop() []sim.Result {
	b.result = b.Stream.Stop()
	return b.result.Connections
}

// AwaitSend implements realStream.
func (b *balancedStream) AwaitSend() {
	for _, node := range slices.Sorted(maps.Keys(b.realStreams)) {
		b.realStreams[node].AwaitSend()
	}
}

// nodePortOf returns the target lb/NS/NAME as the same port of the Service on the given node.
func nodePortOf(to lang.Target, node string) lang.Target {
	to.Kind = lang.AddrNodePort
	to.Node = lang.NodeRef{Name: node}
	return to
}

// firstTarget returns the target of a stream. For a stream through a balancer, whose Service needs no address, it
// returns the node port of the first node.
func (r *Runner) firstTarget(c lang.Stream) lang.Target {
	if nodes := r.tank.Nodes(); c.Balancer != "" && len(nodes) > 0 {
		return nodePortOf(c.To, nodes[0].Name)
	}
	return c.To
}

// startBalanced starts the stream c through its balancer. The flow f leads to the node port of any node.
func (r *Runner) startBalanced(c lang.Stream, f Flow) (*balancedStream, error) {
	svc, err := r.resolver.service(c.To.Address)
	if err != nil {
		return nil, err
	}
	spec, err := balancer.ParseSpec(c.Balancer)
	if err != nil {
		return nil, callErrorf("balancer: %w", err)
	}
	b := &balancedStream{realStreams: map[string]realStream{}}
	if b.balancer, err = spec.For(svc); err != nil {
		return nil, callErrorf("Service %s/%s: %w", svc.Namespace, svc.Name, err)
	}
	if !slices.ContainsFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool { return p.NodePort == int32(f.Port) }) {
		return nil, callErrorf("Service %s/%s has no port %d", svc.Namespace, svc.Name, f.Port)
	}
	f.Unbound = r.hasSessionAffinity(c.To) // a balancer has many clients
	b.Stream = lbstream.Start(lbstream.Config{
		Cluster:  r.tank,
		Balancer: b.balancer,
		Service:  svc,
		Every:    c.Every,
		Start:    func(d lbstream.Dial) lbstream.StopFunc { return r.dialNode(b, c.Name, f, d) },
	})
	b.addNodes(r.tank.Nodes(), f.To.Is6())
	return b, nil
}

func (b *balancedStream) addNodes(nodes []Machine, v6 bool) {
	for _, n := range nodes {
		b.AddNode(n.Name, n.Addr(v6))
	}
}

// dialNode starts one of the ordinary streams of b. The flow f leads to the node port of any node.
func (r *Runner) dialNode(b *balancedStream, name string, f Flow, d lbstream.Dial) lbstream.StopFunc {
	f.To = d.Addr
	name += "/" + d.Node
	if d.CheckPort != 0 {
		f = Flow{From: f.From, To: d.Addr, Port: d.CheckPort, Proto: packet.ProtoTCP, HTTP: d.HTTP}
		name += "/check"
	}
	stream := r.tank.Stream(name, f, d.Every, false)
	if simulated, is := stream.(simStream); is {
		return lbstream.Simulated(simulated.Stream, r.tank.(simulator).World.Node(d.Node))
	}
	if sender, canWait := stream.(realStream); canWait && d.CheckPort == 0 {
		b.realStreams[d.Node] = sender
	}
	return func() (samples []lbstream.Sample) {
		for _, res := range stream.Stop() {
			samples = append(samples, lbstream.Sample{Result: res})
		}
		return samples
	}
}

// followNodes makes the streams through balancers dial a node that the step has added, or has given a new address.
func (r *Runner) followNodes(step lang.Step) {
	switch step.(type) {
	case lang.NodeJoin, lang.NodeUp, lang.NodeChange:
		for _, name := range slices.Sorted(maps.Keys(r.streamsByName)) {
			x := r.streamsByName[name]
			if b, isBalanced := x.Stream.(*balancedStream); isBalanced {
				b.addNodes(r.tank.Nodes(), x.flow.To.Is6())
			}
		}
	}
}

// explainBalancedLoss stores the reason for the first loss of the stopped stream b in the failed step s.
func (r *Runner) explainBalancedLoss(c lang.Stream, b *balancedStream, s *Step) {
	if len(b.result.Losses) == 0 {
		return
	}
	loss := b.result.Losses[0]
	why := failure.Balancer.Of(loss.Cause).Textf("%s", loss)
	if _, isSimulated := r.tank.(simulator); isSimulated && loss.Cause == lbstream.PassesCheck && !loss.Ended {
		// The cause is in the cluster and still there, so a new connection shows it.
		sent := r.findLostConnection(lang.Probe{From: c.From, To: nodePortOf(c.To, loss.Node), Flow: c.Flow})
		s.Trace = sent.Way
		if sent.Why != "" && loss.First.Gap == nil {
			why.Text += ": " + sent.Why
		}
	}
	s.setReason(why)
}

// whyUndecided reports a stream that stopped before its balancer had reacted to a failing node.
func (b *balancedStream) whyUndecided() subject.Finding {
	if b.result.Undecided == "" {
		return subject.Finding{}
	}
	return subject.BalancerUndecided.Textf("%s fails its health check, and %s needs up to %s to remove it",
		b.result.Undecided, b.balancer.Name, b.balancer.Notice(balancer.Silent))
}
