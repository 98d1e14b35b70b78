package sim

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// sandbox is a container with its simulated network.
type sandbox = kubelet.Sandbox[*host.Netns]

// containers is the kubelet.Shell of the simulator: Pods get simulated networks, and CNI calls go to simulated agents.
type containers struct{ w *World }

// cniLimit is how long the runtime waits for an answer.
const cniLimit = 2 * time.Minute

// wakeKubelet has the kubelet look at the Pods that changed, once for all that change now.
func (w *World) wakeKubelet() {
	if w.kubeletWoken {
		return
	}
	w.kubeletWoken = true
	w.queue.Post("kubelet", "pods", func() {
		w.kubeletWoken = false
		keys := w.changedPods
		w.changedPods = nil
		w.isChanged = map[string]bool{}
		for _, k := range keys {
			kubeletOf(w).Look(k)
		}
	})
}

func (c containers) API(f func(k *kube.Cluster)) {
	c.w.batching.kubeletWrites = true
	f(c.w.Kube)
	c.w.batching.kubeletWrites = false
}

func (c containers) Node(name string) (there, up, online bool) {
	n := c.w.nodes[name]
	return n != nil && !n.gone, n != nil && n.up, c.w.apiReachable(name)
}

func (c containers) Addresses(node string) []netip.Addr { return c.w.nodes[node].addresses() }

// serve has a Pod serve ports in a network; nobody does if pod is "".
func (c containers) serve(ns *host.Netns, pod string, ports []kube.PodPort) {
	for _, p := range ports {
		var server host.Handler
		if proto := kube.ProtocolNumber(p.Protocol); pod != "" {
			server = c.w.traffic.server(pod, proto, p.Port)
		}
		ns.Listen(kube.ProtocolNumber(p.Protocol), p.Port, server)
	}
}

func (c containers) Serve(node, pod string, ports []kube.PodPort) {
	n := c.w.nodes[node]
	if n == nil {
		return
	}
	c.serve(n.ns, pod, ports)
	n.ns.SetGate(c.w.portsOfNode(n))
	if pod == "" {
		n.listen()
	}
	// An agent's Pod declares the tunnel's port, and no process listens there.
	n.ns.Listen(packet.ProtoUDP, n.tunnels.port(), n.tunnels.receive)
}

func (c containers) Make(s *sandbox, ports []kube.PodPort) {
	var ns *host.Netns
	ns = host.New(host.Config{
		Name: s.ID, Now: c.w.queue.Now, Queue: c.w.packets, Seen: c.w.seen(s.Pod),
		Delivered: func(p *packet.Packet) {
			c.w.joinPeek(ns)
			c.w.traffic.delivered(p)
		},
	})
	s.Net = ns
	s.Net.SetTracer(c.w.tracerFor(), s.Pod)
	c.serve(s.Net, s.Pod, ports)
	s.Net.SetGate(c.w.portsOfPod(s))
	c.w.namespaces[s.ID] = s.Net
}

func (c containers) Drop(s *sandbox) {
	delete(c.w.namespaces, s.ID)
	s.Net.Close()
}

func (c containers) After(d time.Duration, what string, f func()) boundary.Timer {
	return c.w.queue.After(d, boundary.Work, "kubelet", what, f)
}

// Call calls the plugins of a sandbox's network. done is called as an event of the kubelet.
func (c containers) Call(verb boundary.CNIVerb, s *sandbox, done func(boundary.CNIReply)) {
	conf := s.Conf
	if conf == "" && c.w.alone() {
		conf = c.w.nodes[s.Node].plainNetwork()
	}
	plugins, err := netconf.Plugins(conf)
	if err != nil {
		c.answer(verb, s, boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNIInvalidNetworkConfig,
			Msg: err.Error()}},
			done)
		return
	}
	prev := s.Result
	switch verb {
	case boundary.CNIAdd:
		prev = nil
	case boundary.CNIDel:
		slices.Reverse(plugins)
	}
	if s.Conf == "" {
		done = c.w.nodes[s.Node].withPortmap(verb, s, done)
	}
	c.chain(verb, s, plugins, prev, done)
}

func (c containers) answer(verb boundary.CNIVerb, s *sandbox, r boundary.CNIReply, done func(boundary.CNIReply)) {
	c.w.queue.Post("kubelet/"+s.Node, "cni "+string(verb), func() { done(r) })
}

// chain calls plugins one after the other, until one fails. Each ADD gets the result of the one before.
func (c containers) chain(verb boundary.CNIVerb, s *sandbox, plugins []string, prev *boundary.CNIResult,
	done func(boundary.CNIReply)) {
	next := func(r boundary.CNIReply) {
		if len(plugins) == 1 || r.Err != nil {
			done(r)
			return
		}
		if verb == boundary.CNIAdd {
			prev = r.Result
		}
		c.chain(verb, s, plugins[1:], prev, done)
	}
	if r, other := c.w.nodes[s.Node].otherPlugin(plugins[0], verb, s, prev); other {
		c.answer(verb, s, r, next)
		return
	}
	c.agent(verb, s, plugins[0], prev, next)
}

// agent calls the plugin of the agent. Without an agent that answers that it is to be tried again later.
func (c containers) agent(verb boundary.CNIVerb, s *sandbox, conf string, prev *boundary.CNIResult,
	done func(boundary.CNIReply)) {
	ns, name, _ := strings.Cut(s.Pod, "/")
	req := boundary.CNIRequest{
		Attachment: boundary.Attachment{ContainerID: s.ID, Ifname: s.Ifname}, Netns: s.ID,
		Network: kubelet.DefaultNetwork, PodNamespace: ns, PodName: name, PodUID: string(s.UID), PrevResult: prev,
	}
	if s.Lost() {
		req.Netns = ""
	}
	n := c.w.nodes[s.Node]
	agent := func(verb boundary.CNIVerb, given *boundary.Given, done func(boundary.CNIReply)) {
		one := req
		one.Verb = verb
		one.Given = given
		c.send(n, &one, done)
	}
	ipam, err := n.plugin(conf, verb, &req)
	if err != nil {
		c.answer(verb, s, boundary.CNIReply{Err: err}, done)
		return
	}
	netconf.Call(verb, ipam, agent, done)
}

// send hands a request to an agent. An answer after cniLimit is not waited for.
func (c containers) send(n *Node, req *boundary.CNIRequest, done func(boundary.CNIReply)) {
	answered := false
	var limit boundary.Timer
	answer := func(r boundary.CNIReply) {
		if answered {
			return
		}
		answered = true
		if limit != nil {
			limit.Stop()
		}
		what := "ok"
		if r.Err != nil {
			what = r.Err.Error()
		}
		c.w.log.Add(c.w.queue.Now(), "cni", n.name, string(req.Verb)+" "+req.ContainerID+" "+what)
		c.w.queue.Post("kubelet/"+n.name, "cni "+string(req.Verb), func() {
			done(r)
			if req.Verb == boundary.CNIAdd && c.w.AfterEffect != nil {
				c.w.AfterEffect()
			}
		})
	}
	p := n.agent
	if p == nil || p.dead {
		answer(boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNITryAgainLater,
			Msg: "the agent does not run"}})
		return
	}
	req.Reply = func(r boundary.CNIReply) {
		delete(p.calls, req)
		answer(r)
	}
	p.calls[req] = true
	limit = c.w.queue.After(cniLimit, boundary.Background, "kubelet", "cni timeout", func() {
		late := &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: "no answer after " + cniLimit.String()}
		answer(boundary.CNIReply{Err: late})
	})
	p.post("cni "+string(req.Verb), func() { p.hear(req) })
}

// connectionLost answers the calls that an agent had when it ended.
func (c containers) connectionLost(p *proc) {
	for _, req := range slices.SortedFunc(maps.Keys(p.calls), func(a, b *boundary.CNIRequest) int {
		return cmp.Or(
			cmp.Compare(a.ContainerID, b.ContainerID), cmp.Compare(a.Ifname, b.Ifname), cmp.Compare(a.Verb, b.Verb),
		)
	}) {
		reply := req.Reply
		reply(boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNITryAgainLater,
			Msg: "connection to the agent lost"}})
	}
}
