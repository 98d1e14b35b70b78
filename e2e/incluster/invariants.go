//go:build linux

package incluster

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/e2e/units"
	"towtank/scenarios/judge/invariant"
	nodecheck "towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// invariants implements runner.Invariants for a real cluster. Only two of the simulator's numbered invariants can be
// observed there:
//
//	3  an Egress IP is on the node that the Egress's status names, and on no other
//	6  after the scenario's API objects are deleted, no agent wants any datapath object for them
type invariants struct{ t *tank }

func (t *tank) Invariants() runner.Invariants { return invariants{t} }

func (i invariants) AfterSettle() (out []invariant.Result) {
	var list []*v1beta1.Egress
	i.t.API(func(k *kube.Cluster) {
		for _, x := range k.List(kube.KindEgress) {
			list = append(list, x.(*v1beta1.Egress))
		}
	})
	for _, e := range list {
		for _, text := range e.Status.IPs() {
			ip, err := netip.ParseAddr(text)
			if err != nil || e.Status.EgressNode == "" {
				continue
			}
			if holders := i.t.Holders(ip); len(holders) != 1 || holders[0] != e.Status.EgressNode {
				const format = "Egress %s: the status says that %s has %s, and %v have it"
				detail := fmt.Sprintf(format, e.Name, e.Status.EgressNode, ip, holders)
				out = append(out, invariant.Result{ID: 3, Node: e.Status.EgressNode, Detail: detail})
			}
		}
	}
	return out
}

// Clean lists the unfinished work of the agent on the named node, for this scenario run only. It returns a message for
// each datapath object that is not installed yet. It also returns one for each deleted API object for which the agent
// still wants datapath objects. An empty result means that the node is clean.
func (i invariants) Clean(node string) []string {
	list, err := i.t.store(node)
	if err != nil {
		return []string{err.Error()}
	}
	owners := nodecheck.Owners{Cluster: apiOnly{Tank: i.t}}
	return units.Unclean(list, owners.Orphaned)
}

// apiOnly adapts a runner.Tank to the interface invariant.Cluster, for checks that only need the API objects. Only API
// and Holders are forwarded to the Tank. The embedded invariant.Cluster is nil, so its other methods must not be
// called.
type apiOnly struct {
	invariant.Cluster
	runner.Tank
}

func (a apiOnly) API(f func(k *kube.Cluster)) { a.Tank.API(f) }

func (a apiOnly) Holders(ip netip.Addr) []string { return a.Tank.Holders(ip) }

// Probed would check a probe's result against the invariants, but always returns nil here. In a real cluster, it is not
// known which API state each agent had received when the probe ran.
func (i invariants) Probed(runner.Flow, sim.Result) []invariant.Result { return nil }

func (i invariants) End(keep bool) []invariant.Result {
	return nodecheck.End(apiOnly{Tank: i.t}, i, keep)
}

func (i invariants) EndFaults() error { return nil }

func (i invariants) Settle() error { return i.t.settle(0) }

func (i invariants) Last() []invariant.Result { return i.AfterSettle() }

func (i invariants) RemoveContainers() {}

func (i invariants) Empty() (out []invariant.Result) {
	for _, name := range i.t.names {
		units, err := i.t.store(name)
		var wrong []string
		if err != nil {
			wrong = append(wrong, err.Error())
		}
		for _, u := range units {
			if len(u.Objects) > 0 {
				wrong = append(wrong, fmt.Sprintf("%s still wants %d objects", u.Name, len(u.Objects)))
			}
		}
		if len(wrong) > 0 {
			out = append(out, invariant.Result{ID: 6, Node: name,
				Detail: "after everything was deleted:\n  " + strings.Join(wrong, "\n  ")})
		}
	}
	return out
}
