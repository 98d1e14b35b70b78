package nodeconfig

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/boundary/restart"
	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath"
)

// uplinkDebounce is how long a change of the uplink must last before the agent restarts for it. A network manager that
// renews a lease may briefly remove the address or reset the MTU.
const uplinkDebounce = 10 * time.Second

// Watcher restarts the agent when the node's Pod CIDRs, addresses or uplink differ from the values that the function
// Learn read at startup. A restart is needed because Pods, routes, rules and the gossip between agents all depend on
// these values.
//
// Watcher checks the node's links as well as the Node object. If the node loses its address, the agent's connection to
// the API server breaks, so the Node object cannot report that change.
type Watcher struct {
	Config *config.Config
	// Version is the resource version of the Node that Learn has read. The first list of a watch may be older.
	Version uint64
	Find    Find
	List    List
	Clock   boundary.Clock
	// Restart is called with an error that wraps restart.ErrNeeded.
	Restart func(error)

	waiting bool // the uplinkDebounce timer is running
}

// Handle restarts the agent, by calling w.Restart, if the event ev changes the node's configuration. It returns false
// if it has done so, and true otherwise. Call it before the agent handles the event.
//
// A change of the uplink causes a restart only after it has lasted for uplinkDebounce, so Handle returns true for such
// an event.
func (w *Watcher) Handle(ev any) bool {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		node, _ := e.Object.(*corev1.Node)
		if node == nil || node.Name != w.Config.NodeName || boundary.VersionOf(node) < w.Version {
			return true
		}
		if w.nodeChange(node) == "" {
			return true
		}
		return w.restartIfChanged(w.nodeChange(w.withOwnAddresses(node)))
	case datapath.LinkEvent:
		if e.Name == w.Config.Uplink {
			w.checkUplink()
		}
	case datapath.AddressEvent:
		if own, _ := w.Config.Transport(e.Addr.Is6()); e.Addr == own {
			w.checkUplink()
		}
	}
	return true
}

// internal returns the device that has the Node's InternalIPs.
func (w *Watcher) internal() config.Interface {
	devices := w.Config.Interfaces()
	return devices[len(devices)-1]
}

// withOwnAddresses applies WithOwnAddresses, and prefers the addresses that the agent uses. If that fails, it returns
// the Node unchanged, so that the agent restarts and reads the links again.
func (w *Watcher) withOwnAddresses(node *corev1.Node) *corev1.Node {
	corrected, err := WithOwnAddresses(node, w.List, w.internal().V4.Addr(), w.internal().V6.Addr())
	if err != nil {
		return node
	}
	return corrected
}

// restartIfChanged restarts the agent if the string reason is not empty. That string describes how the node's
// configuration has changed. The result is true if there is no restart.
func (w *Watcher) restartIfChanged(reason string) bool {
	if reason != "" {
		w.Restart(fmt.Errorf("node %s: %s: %w", w.Config.NodeName, reason, restart.ErrNeeded))
	}
	return reason == ""
}

// checkUplink restarts the agent if the uplink differs from the configuration now, and still does after uplinkDebounce.
func (w *Watcher) checkUplink() {
	if w.waiting {
		return
	}
	if change, err := w.uplinkChange(); change == "" && err == nil {
		return
	}
	w.waiting = true
	w.Clock.AfterFunc(uplinkDebounce, boundary.Work, func() {
		w.waiting = false
		if change, err := w.uplinkChange(); err != nil {
			w.checkUplink()
		} else {
			w.restartIfChanged(change)
		}
	})
}

// uplinkChange describes how the node's current address, uplink and MTU differ from the configuration. It returns "" if
// they match.
//
// On a dual-stack node, losing one of the two addresses does not count as a change. The running agent still serves the
// other IP family, whereas a restarted agent would wait for both addresses.
func (w *Watcher) uplinkChange() (string, error) {
	c := w.Config
	change := "the node's address is no longer on any link"
	for _, own := range []netip.Prefix{c.TransportV4, c.TransportV6} {
		if !own.IsValid() {
			continue
		}
		switch places, err := w.Find(own.Addr()); {
		case err != nil:
			return "", err
		case len(places) == 0:
		case slices.Contains(places, Place{Subnet: own, Link: c.Uplink, MTU: c.UplinkMTU}):
			change = ""
		default:
			now := places[0]
			return fmt.Sprintf("the uplink changed to %s on %s with MTU %d, from %s on %s with MTU %d",
				now.Subnet, now.Link, now.MTU, own, c.Uplink, c.UplinkMTU), nil
		}
	}
	return change, nil
}

// nodeChange describes how the Pod CIDRs and InternalIPs of node differ from the configuration, or returns "" if they
// match. Missing values do not count, because a Node that has just registered may lack them.
func (w *Watcher) nodeChange(node *corev1.Node) string {
	c := w.Config
	var was []netip.Prefix
	for _, p := range c.PodCIDRs {
		was = append(was, p.Masked())
	}
	if now := state.NodeOf(node).PodCIDRs; len(now) > 0 && !slices.Equal(now, was) {
		return fmt.Sprintf("spec.podCIDRs changed to %v from %v", now, was)
	}
	ips := InternalIPs(node)
	internal := w.internal()
	for _, v6 := range []bool{false, true} {
		if ip := internal.Address(v6).Addr(); ip.IsValid() && hasFamily(ips, v6) && !slices.Contains(ips, ip) {
			return fmt.Sprintf("the node's InternalIPs changed to %v and no longer include %s", ips, ip)
		}
	}
	// A cloud's controller may add the address of the second family after the agent has started.
	for _, ip := range ips {
		has := internal.Address(ip.Is6()).IsValid()
		if _, needed := c.Gateway(ip.Is6()); has || !needed {
			continue
		}
		if places, _ := w.Find(ip); len(places) > 0 && places[0].Link == internal.Name {
			return fmt.Sprintf("the node gained the InternalIP %s for its Pod CIDRs %v", ip, c.PodCIDRs)
		}
	}
	return ""
}
