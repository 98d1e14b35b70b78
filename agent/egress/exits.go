package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/internal/handover"
	"towtank/agent/pipeline"
	"towtank/datapath"
)

// remoteExits notifies the node that holds an Egress IP when a Pod of this node stops using that address. The holding
// node keeps the SNAT with which a connection started. It cannot know that the Pod now has another Egress, or that
// another Pod has taken over the Pod's address.
type remoteExits struct {
	*view
	byPod map[string][]handover.Exit // by Pod, as last realised
}

// restore recovers which Egress IPs on other nodes a Pod uses, from the flows that an earlier agent process has left.
func (r *remoteExits) restore(pod string, flows []datapath.Object) {
	for _, o := range flows {
		if from, as, ok := pipeline.ByHolder(o); ok {
			r.byPod[pod] = append(r.byPod[pod], handover.Exit{Pod: from, As: as})
		}
	}
}

// update finds the Egress IPs that a Pod has stopped using, and asks the other nodes that hold them to flush the Pod's
// connections. It is called once the Pod's flows are installed, so that no new connection uses an old address.
func (r *remoteExits) update(pod string) {
	if r.restoredFlows.Has(pod) {
		return
	}
	var now []handover.Exit
	var addresses []netip.Addr
	for _, s := range r.SandboxesOf.Get(pod) {
		for _, a := range s.IPs {
			addresses = append(addresses, a.Addr())
		}
	}
	for _, x := range r.exitsOf(pod) {
		for _, a := range addresses {
			if x.how == selected && x.ip.Is6() == a.Is6() {
				now = append(now, handover.Exit{Pod: a, As: x.ip})
			}
		}
	}
	for _, x := range r.byPod[pod] {
		if !slices.Contains(now, x) && !r.isLocal(x.As) {
			r.handovers.RequestFlush(x, !slices.Contains(addresses, x.Pod))
		}
	}
	for _, x := range now {
		r.handovers.CancelFlush(x)
	}
	r.byPod[pod] = now
	if len(now) == 0 {
		delete(r.byPod, pod)
	}
}
