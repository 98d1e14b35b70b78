//go:build linux

package incluster

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/e2e/units"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/sim"
	"towtank/sim/kube"
)

// invariants checks the two invariants that can be observed in a real cluster:
//
//	3  an Egress IP is on the node that the status names, and on no other
//	6  after everything is deleted, no agent wants any object for this run
type invariants struct{ t *tank }

func (t *tank) Invariants() scenarios.Invariants { return invariants{t} }

func (i invariants) AfterSettle() (out []check.Result) {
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
				out = append(out, check.Result{ID: 3, Node: e.Status.EgressNode, Detail: detail})
			}
		}
	}
	return out
}

// Clean describes this run's units for which the agent of node has not reached the desired state.
func (i invariants) Clean(node string) []string {
	list, err := i.t.store(node)
	if err != nil {
		return []string{err.Error()}
	}
	of := check.Common{Cluster: apiOnly{Tank: i.t}}
	return units.Unclean(list, of.Orphaned)
}

// apiOnly implements the methods of check.Cluster that are needed to decide whether a unit's owner still exists. The
// other methods must not be called.
type apiOnly struct {
	check.Cluster
	scenarios.Tank
}

func (a apiOnly) API(f func(k *kube.Cluster)) { a.Tank.API(f) }

func (a apiOnly) Holders(ip netip.Addr) []string { return a.Tank.Holders(ip) }

// Probed returns no violations, because this backend does not know which API state each agent has received.
func (i invariants) Probed(scenarios.Flow, sim.Result) []check.Result { return nil }

func (i invariants) End(keep bool) []check.Result {
	of := check.Common{Cluster: apiOnly{Tank: i.t}}
	return of.End(i, keep)
}

func (i invariants) EndFaults() error { return nil }

func (i invariants) Settle() error { return i.t.settle(0) }

func (i invariants) Last() []check.Result { return i.AfterSettle() }

func (i invariants) RemoveContainers() {}

func (i invariants) Empty() (out []check.Result) {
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
			out = append(out, check.Result{ID: 6, Node: name,
				Detail: "after everything was deleted:\n  " + strings.Join(wrong, "\n  ")})
		}
	}
	return out
}
