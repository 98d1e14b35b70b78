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

// sandbox is a Pod sandbox with its simulated network namespace.
type sandbox = kubelet.Sandbox[*host.Netns]

// containerRuntime implements kubelet.Shell. It gives Pods simulated network namespaces, and sends CNI calls to
// simulated agents.
type containerRuntime struct{ w *World }

// cniTimeout is how long the runtime waits for the reply to a CNI call.
const cniTimeout = 2 * time.Minute

// wakeKubelet queues an event in which the kubelet syncs all changed Pods, unless such an event is already queued.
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

func (c containerRuntime) API(f func(k *kube.Cluster)) {
	c.w.batching.kubeletWrites = true
	f(c.w.Kube)
	c.w.batching.kubeletWrites = false
}

func (c containerRuntime) Node(name string) (there, up, online bool) {
	n := c.w.nodes[name]
	return n != nil && !n.removed, n != nil && n.up, c.w.apiReachable(name)
}

func (c containerRuntime) Addresses(node string) []netip.Addr { return c.w.nodes[node].InternalIPs() }

// serve starts the servers of the named Pod on the given ports of namespace ns. If the Pod's name is empty, serve
// closes those ports instead.
func (c containerRuntime) serve(ns *host.Netns, pod string, ports []kube.PodPort) {
	for _, p := range ports {
		var server host.Handler
		if proto := kube.ProtocolNumber(p.Protocol); pod != "" {
			server = c.w.traffic.server(pod, proto, p.Port)
		}
		ns.Listen(kube.ProtocolNumber(p.Protocol), p.Port, server)
	}
}

func (c containerRuntime) Serve(node, pod string, ports []kube.PodPort) {
	n := c.w.nodes[node]
	if n == nil {
		return
	}
	c.serve(n.ns, pod, ports)
	n.ns.SetGate(c.w.nodeGate(n))
	if pod == "" {
		n.listen()
	}
	// The agent's Pod declares the tunnel port, but no process listens there, so restore the tunnel's receiver.
	n.ns.Listen(packet.ProtoUDP, n.tunnels.port(), n.tunnels.receive)
}

func (c containerRuntime) Make(s *sandbox, ports []kube.PodPort) {
	var ns *host.Netns
	ns = host.New(host.Config{
		Name: s.ID, Now: c.w.queue.Now, Queue: c.w.packets, Seen: c.w.captureHook(s.Pod),
		Delivered: func(p *packet.Packet) {
			c.w.joinPeek(ns)
			c.w.traffic.onDelivery(p)
		},
	})
	c.w.traffic.recordDropsOf(ns, s.Node, true)
	s.Net = ns
	s.Net.SetTracer(c.w.activeTracer(), s.Pod)
	c.serve(s.Net, s.Pod, ports)
	s.Net.SetGate(c.w.podGate(s))
	c.w.namespaces[s.ID] = s.Net
}

func (c containerRuntime) Drop(s *sandbox) {
	delete(c.w.namespaces, s.ID)
	s.Net.Close()
}

func (c containerRuntime) After(d time.Duration, what string, f func()) boundary.Timer {
	return c.w.queue.After(d, boundary.Work, "kubelet", what, f)
}

// Call implements kubelet.Shell. It runs the CNI verb through all plugins of the network of sandbox s, in reverse order
// for a DEL. The reply is passed to done in a later event, or at once if the IPAM plugin of Towtank's plugin fails an
// ADD.
func (c containerRuntime) Call(verb boundary.CNIVerb, s *sandbox, done func(boundary.CNIReply)) {
	conf := s.Conf
	if conf == "" && c.w.programReplacesAgent() {
		conf = c.w.nodes[s.Node].plainNetwork()
	}
	plugins, err := netconf.Plugins(conf)
	if err != nil {
		cniErr := &boundary.CNIError{Code: boundary.CNIInvalidNetworkConfig, Msg: err.Error()}
		c.postReply(verb, s, boundary.CNIReply{Err: cniErr}, done)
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
	c.w.afterStart("kubelet/"+s.Node, "exec "+string(verb), func() { c.callChain(verb, s, plugins, prev, done) })
}

func (c containerRuntime) postReply(
	verb boundary.CNIVerb, s *sandbox, r boundary.CNIReply, done func(boundary.CNIReply),
) {
	c.w.queue.Post("kubelet/"+s.Node, "cni "+string(verb), func() { done(r) })
}

// callChain calls the given CNI plugins in order until one fails, and passes the last reply to done. In an ADD, each
// plugin gets the result of the previous plugin.
func (c containerRuntime) callChain(verb boundary.CNIVerb, s *sandbox, plugins []string, prev *boundary.CNIResult,
	done func(boundary.CNIReply)) {
	next := func(r boundary.CNIReply) {
		if len(plugins) == 1 || r.Err != nil {
			done(r)
			return
		}
		if verb == boundary.CNIAdd {
			prev = r.Result
		}
		c.callChain(verb, s, plugins[1:], prev, done)
	}
	if r, other := c.w.nodes[s.Node].callOtherPlugin(plugins[0], verb, s, prev); other {
		c.postReply(verb, s, r, next)
		return
	}
	c.callAgentPlugin(verb, s, plugins[0], prev, next)
}

// callAgentPlugin models Towtank's CNI plugin. It sends the call to the node's agent. If the network configuration conf
// delegates to an IPAM plugin, it calls that plugin too.
func (c containerRuntime) callAgentPlugin(verb boundary.CNIVerb, s *sandbox, conf string, prev *boundary.CNIResult,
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
	ipam, err := n.parseNetworkConfig(conf, verb, &req)
	if err != nil {
		c.postReply(verb, s, boundary.CNIReply{Err: err}, done)
		return
	}
	netconf.Call(verb, ipam, agent, done)
}

// send passes a CNI request to the agent of node n, and the reply to done. The reply is the error "try again later" if
// the agent is not running, dies, or does not reply within cniTimeout.
func (c containerRuntime) send(n *Node, req *boundary.CNIRequest, done func(boundary.CNIReply)) {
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
	limit = c.w.queue.After(cniTimeout, boundary.Background, "kubelet", "cni timeout", func() {
		late := &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: "no answer after " + cniTimeout.String()}
		answer(boundary.CNIReply{Err: late})
	})
	p.post("cni "+string(req.Verb), func() { p.receive(req) })
}

// connectionLost fails the CNI calls that were pending when agent p ended.
func (c containerRuntime) connectionLost(p *proc) {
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
