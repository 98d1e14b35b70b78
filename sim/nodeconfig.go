package sim

import (
	"fmt"
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/boundary/restart"
	"towtank/agent/config"
	"towtank/agent/config/nodeconfig"
	"towtank/agent/services/conntrack"
	"towtank/sim/underlay"
)

// gossipPort is the default gossip port of real agents. The simulated membership does not listen on it.
const gossipPort = 10351

// processors is the number of CPUs of a simulated node. It determines the size of a tuned conntrack table.
const processors = 16

// learnedConfig is the configuration that an agent read from its Node and links at startup.
type learnedConfig struct {
	config.Config
	version uint64 // the Node's resourceVersion
}

// readNodeConfig reads the node-specific configuration from the Node object and the host's links, as a starting agent
// does. It stores the result in n.nodeConfig. It returns an error if the Node is missing or the configuration cannot be
// determined yet.
func (n *Node) readNodeConfig() error {
	node := n.world.nodeObject(n.name)
	if node == nil {
		return fmt.Errorf("there is no Node %s", n.name)
	}
	l := &learnedConfig{version: boundary.VersionOf(node)}
	node, err := nodeconfig.WithOwnAddresses(node, n.listAddresses)
	if err != nil {
		return err
	}
	if err := nodeconfig.Learn(&l.Config, node, n.findAddress); err != nil {
		return err
	}
	l.NoSNAT = n.world.opts.NoSNAT && !n.settingsOff[underlay.NoSNAT]
	if !n.settingsOff[underlay.TransportInterface] {
		l.TransportInterface = n.world.opts.TransportInterface
	}
	if err := nodeconfig.UseTransportInterface(&l.Config, node, n.listAddresses); err != nil {
		return err
	}
	n.chooseTransport(l.TransportInterface != "", node)
	n.nodeConfig = l
	n.podCIDRs = l.PodCIDRs
	n.ipam.SetNetworks(l.PodCIDRs)
	return nil
}

// findAddress returns the name, subnet and MTU of each link of the node that has the address ip. It is the simulator's
// version of nodeconfig.Find.
func (n *Node) findAddress(ip netip.Addr) (places []nodeconfig.Place, _ error) {
	for _, l := range n.ns.LinksWith(ip) {
		for _, p := range l.Addresses() {
			if p.Addr() == ip {
				places = append(places, nodeconfig.Place{Subnet: p, Link: l.Name(), MTU: l.MTU()})
			}
		}
	}
	return places, nil
}

// retryStart tries again to start an agent that could not read its configuration. The simulator calls it when the Node
// object or the host's addresses change. A real agent polls instead.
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

// tuneConntrack tunes the kernel's conntrack table as a starting agent does, unless the options disable that.
func (n *Node) tuneConntrack() {
	if o := &n.world.opts; !o.ProxyAll || !o.TuneConntrack {
		return
	}
	if err := conntrack.Tune(n.ns, processors); err != nil {
		n.world.reportProblem(n.name + ": " + err.Error())
	}
}

// restartWhenOutdated wraps p.handle, so that the process restarts itself in the same cases as a real one. Agents and
// the controller restart when the API server has been restored from a backup. An agent also restarts when its node no
// longer matches cfg. For the controller, cfg is nil.
func (p *proc) restartWhenOutdated(cfg *config.Config) {
	n := p.node
	handle := p.handle
	restartProcess := func(reason error) {
		n.logger().Info("Restarting", "reason", reason)
		if err := n.world.AgentOp(n, "restart"); err != nil {
			n.world.reportProblem(n.name + ": " + err.Error())
		}
	}
	current := func(any) bool { return true }
	if cfg != nil {
		watcher := &nodeconfig.Watcher{
			Config:  cfg,
			Version: n.nodeConfig.version,
			Find:    n.findAddress,
			List:    n.listAddresses,
			Clock:   clockSeam{p},
			Restart: restartProcess,
		}
		current = watcher.Handle
	}
	var versions restart.Versions
	p.handle = func(ev any) {
		if err := versions.Check(ev); err != nil {
			restartProcess(err)
		} else if current(ev) {
			handle(ev)
		}
	}
}

// config returns the configuration of the node's agent.
func (n *Node) config() *config.Config {
	o := n.world.opts
	l := n.nodeConfig
	c := &config.Config{
		Settings:    o.Settings,
		NodeName:    n.name,
		PodCIDRs:    l.PodCIDRs,
		TransportV4: l.TransportV4,
		TransportV6: l.TransportV6,
		Uplink:      l.Uplink,
		UplinkMTU:   l.UplinkMTU,
		Internal:    l.Internal,
		GossipPort:  gossipPort,
		Thresholds:  o.Thresholds,
	}
	// A scenario can change these settings on single nodes.
	c.NoSNAT = l.NoSNAT
	c.TransportInterface = l.TransportInterface
	c.Encryption = n.encryption.running
	c.ClusterCIDRs = ClusterCIDRsWith(n.encryption.running, o.ClusterCIDRs)
	c.UsePorts(n.ports())
	c.ServiceCIDRs = nil
	for _, s := range o.ServiceCIDRs {
		if (s.Addr().Is6() && o.V6) || (!s.Addr().Is6() && o.V4) {
			c.ServiceCIDRs = append(c.ServiceCIDRs, s)
		}
	}
	return c
}
