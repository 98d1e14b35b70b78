package plan

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

// If an update omits the address of an Egress and keeps its pool, the controller gives the Egress the same address
// again. A simulated cluster has no history, so the plan writes that address into the Egress.

// EgressAddresses has the addresses of Egresses, by the ID of the object.
type EgressAddresses map[string][]v1beta1.EgressAddress

func addressesIn(egressSpec untyped.Fields) []v1beta1.EgressAddress {
	return untyped.DecodeAs[v1beta1.EgressSpec](egressSpec).Addresses()
}

func lacksIP(a v1beta1.EgressAddress) bool { return a.Pool != "" && a.IP == "" }

// OmittedAddresses returns the pool addresses that the earlier plan states for the Egresses that lack an address in p.
func (p *Plan) OmittedAddresses(earlier *Plan) EgressAddresses {
	omitted := EgressAddresses{}
	for _, o := range p.kept {
		if !o.Is(kube.KindEgress) || !slices.ContainsFunc(addressesIn(o.Map("spec")), lacksIP) {
			continue
		}
		for _, a := range addressesIn(earlier.Objects[o.ID()].Map("spec")) {
			if a.Pool != "" && a.IP != "" {
				omitted[o.ID()] = append(omitted[o.ID()], a)
			}
		}
	}
	return omitted
}

// keepPoolAddresses gives each Egress that omits an address the address that it has in the cluster, or else in the
// earlier version. The address must still be in the same pool, and no other object may request it.
func (p *Plan) keepPoolAddresses() {
	taken := p.requestedAddresses()
	for _, o := range p.all {
		if !o.Is(kube.KindEgress) || o.Live {
			continue
		}
		spec := o.Map("spec")
		for _, old := range slices.Concat(addressesIn(o.LiveSpec), p.Real.Mode.EarlierAddresses[o.ID()]) {
			ip, err := netip.ParseAddr(old.IP)
			isMissing := func(a v1beta1.EgressAddress) bool { return lacksIP(a) && a.Pool == old.Pool }
			i := slices.IndexFunc(addressesIn(spec), isMissing)
			if err != nil || i < 0 || taken[ip] || !p.poolContains(old.Pool, ip) {
				continue
			}
			taken[ip] = true
			setEgressIP(spec, i, old.IP)
			p.assume("%s is updated in place, so it keeps %s, which its manifest omits", o.ID(), ip)
		}
	}
}

// requestedAddresses returns the addresses that the specs of Egresses and Services name.
func (p *Plan) requestedAddresses() map[netip.Addr]bool {
	var texts []string
	for _, o := range p.all {
		if o.Is(kube.KindService) {
			texts = append(texts, o.Text("spec", "loadBalancerIP"))
		} else if o.Is(kube.KindEgress) {
			for _, a := range addressesIn(o.Map("spec")) {
				texts = append(texts, a.IP)
			}
		}
	}
	requested := map[netip.Addr]bool{}
	for _, ip := range parseAddrs(texts...) {
		requested[ip] = true
	}
	return requested
}

func (p *Plan) poolContains(name string, ip netip.Addr) bool {
	pool := p.byID["ExternalIPPool "+name]
	return pool != nil && rangesOf(pool).covers(addrRange{ip, ip})
}

// setEgressIP sets the address at index i in the spec of an Egress, in the field that matches its pool or pools.
func setEgressIP(spec untyped.Fields, i int, ip string) {
	if len(spec.List("externalIPPools")) == 0 {
		spec["egressIP"] = ip
		return
	}
	var ips []any
	for _, a := range addressesIn(spec) {
		ips = append(ips, a.IP)
	}
	ips[i] = ip
	spec["egressIPs"] = ips
}
