package sim

import (
	"fmt"
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/internal/plugin/conntrack"
	"towtank/internal/plugin/nodeconfig"
	"towtank/internal/plugin/restart"
)

// gossipPort is the port that real agents have unless they are told another one. Here the membership is a model.
const gossipPort = 10351

// processors is how many a simulated node has. It decides the size of a tuned conntrack table.
const processors = 16

// learned is what an agent has read from its Node and links when it started.
type learned struct {
	config.Config
	version uint64 // of the Node
}

// learn reads the node's part of the configuration, as a starting agent does. After an error the agent waits.
func (n *Node) learn() error {
	node := n.world.givenNode(n.name)
	if node == nil {
		return fmt.Errorf("there is no Node %s", n.name)
	}
	l := &learned{version: boundary.VersionOf(node)}
	if err := nodeconfig.Learn(&l.Config, node, n.find); err != nil {
		return err
	}
	n.learned, n.podCIDRs = l, l.PodCIDRs
	n.ipam.SetNetworks(l.PodCIDRs)
	return nil
}

// find is nodeconfig.Find.
func (n *Node) find(ip netip.Addr) (places []nodeconfig.Place, _ error) {
	for _, l := range n.ns.LinksWith(ip) {
		for _, p := range l.Addresses() {
			if p.Addr() == ip {
				places = append(places, nodeconfig.Place{Subnet: p, Link: l.Name(), MTU: l.MTU()})
			}
		}
	}
	return places, nil
}

// retryStart is called when the Node or the addresses of a node have changed. A real agent polls for that.
func (n *Node) retryStart() {
	if !n.unconfigured {
		return
	}
	n.unconfigured = false
	n.world.queue.Post(n.name+"/init", "start", func() {
		if n.awaitsAPI {
			n.world.startAgent(n)
		}
	})
}

// tuneConntrack does what a starting agent does to the kernel's conntrack table.
func (n *Node) tuneConntrack() {
	if o := &n.world.opts; o.NoProxyAll || o.NoTuneConntrack {
		return
	}
	if err := conntrack.Tune(n.ns, processors); err != nil {
		n.world.problem(n.name + ": " + err.Error())
	}
}

// restartWhenOutdated puts the checks before p.handle with which a real process decides to start again. The
// configuration is nil for the controller.
func (p *proc) restartWhenOutdated(cfg *config.Config) {
	n, handle := p.node, p.handle
	again := func(reason error) {
		n.logger().Info("Starting again", "reason", reason)
		if err := n.world.AgentOp(n, "restart"); err != nil {
			n.world.problem(n.name + ": " + err.Error())
		}
	}
	current := func(any) bool { return true }
	if cfg != nil {
		watcher := &nodeconfig.Watcher{
			Config: cfg, Version: n.learned.version, Find: n.find, Clock: clockSeam{p}, Restart: again,
		}
		current = watcher.Handle
	}
	var versions restart.Versions
	p.handle = func(ev any) {
		if err := versions.Check(ev); err != nil {
			again(err)
		} else if current(ev) {
			handle(ev)
		}
	}
}

// config returns the configuration of the node's agent.
func (n *Node) config() *config.Config {
	o, l := n.world.opts, n.learned
	c := &config.Config{
		NodeName: n.name, PodCIDRs: l.PodCIDRs, TransportV4: l.TransportV4, TransportV6: l.TransportV6,
		Uplink: l.Uplink, UplinkMTU: l.UplinkMTU, Traffic: config.Traffic(o.Traffic), Tunnel: o.Tunnel,
		ProxyAll: !o.NoProxyAll, ProxyLoadBalancerIPs: !o.NoProxyLoadBalancers, SkipServices: o.SkipServices,
		NodePortAddresses: o.NodePortAddresses, ExceptCIDRs: o.ExceptCIDRs, LoadBalancerMode: o.LoadBalancerMode,
		MaxEgressIPsPerNode: max(o.MaxEgressIPsPerNode, 0),
		Membership:          o.Membership, AuditEvery: o.AuditEvery, GossipPort: gossipPort,
		NetworkPolicy: o.NetworkPolicy,
	}
	c.Thresholds, c.FlowLog = o.Thresholds, o.FlowLog
	c.Encryption, c.ClusterCIDRs = n.encryption.running, ClusterCIDRsWith(n.encryption.running, o.ClusterCIDRs)
	c.Resolvers, c.MinDomainTTL, c.ResolveNames = o.Resolvers, o.MinDomainTTL, o.ResolveNames
	c.NoFailback, c.StrictEgress, c.HostRulesFirst = o.NoFailback, o.StrictEgress, o.HostRulesFirst
	c.FastPath, c.UntrackedGossip = o.FastPath, o.UntrackedGossip
	c.UsePorts(n.ports())
	for _, s := range o.ServiceCIDRs {
		if (s.Addr().Is6() && o.V6) || (!s.Addr().Is6() && o.V4) {
			c.ServiceCIDRs = append(c.ServiceCIDRs, s)
		}
	}
	return c
}
