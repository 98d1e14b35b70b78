package plan

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Egresses and pools depend on work that an administrator does outside the manifests: labelling nodes, adding static
// addresses, and setting up subnets. The simulation assumes that this work matches the manifests. It therefore cannot
// test a change of the fields from which it takes those assumptions, and reports such a change as not checked.

// usedPools returns the ExternalIPPools that an Egress or a Service of the input names.
func (p *Plan) usedPools() []*untyped.Object {
	return p.poolsOf(func(*untyped.Object) bool { return true })
}

// poolsOf returns the ExternalIPPools that a Service names, or an Egress for which counts returns true.
func (p *Plan) poolsOf(counts func(egress *untyped.Object) bool) (out []*untyped.Object) {
	used := map[string]bool{}
	for _, o := range p.kept {
		used[o.Text("metadata", "annotations", serviceip.PoolAnnotation)] = true
		if o.Is(kube.KindEgress) && counts(o) {
			for _, a := range untyped.DecodeAs[v1beta1.EgressSpec](o.Map("spec")).Addresses() {
				used[a.Pool] = true
			}
		}
	}
	for _, o := range p.kept {
		if o.Is(kube.KindExternalIPPool) && used[o.Name] {
			out = append(out, o)
		}
	}
	return out
}

// generatePoolNodes adds a node for each used ExternalIPPool that selects none of the generated nodes. The callback
// addNode is described at generateNodes.
func (p *Plan) generatePoolNodes(addNode func(name string) *node) {
	for _, pool := range p.usedPools() {
		selector := nodeSelectorOf(pool.Fields)
		required, isPossible := selector.requiredLabels()
		name := required[corev1.LabelHostname]
		isValidName := name == "" || len(validation.IsDNS1123Subdomain(name)) == 0
		if !isPossible || !isValidName || slices.ContainsFunc(p.nodes, selector.selects) {
			continue
		}
		n := addNode(name)
		maps.Copy(n.labels, required)
		p.assume("the input has no Nodes: %s is assumed to match %s, the nodeSelector of %s",
			n.name, labels.NewSelector().Add(selector...), pool.ID())
	}
}

// placeStaticAddresses fills in p.staticAddresses with the steps that add the static Egress IPs to their nodes.
func (p *Plan) placeStaticAddresses() {
	placed := map[netip.Addr]bool{}
	for _, n := range p.nodes {
		placed[n.addresses[v4]] = true
		placed[n.addresses[v6]] = true
	}
	for _, o := range p.kept {
		if !o.Is(kube.KindEgress) {
			continue
		}
		for _, a := range untyped.DecodeAs[v1beta1.EgressSpec](o.Map("spec")).Addresses() {
			ips := parseAddrs(a.IP)
			if a.Pool != "" || len(ips) == 0 || placed[ips[0]] || !ips[0].IsGlobalUnicast() {
				continue
			}
			ip := ips[0]
			holder := p.staticHolder(o, ip)
			if holder == nil || !holder.addresses[policy.Family(ip)].IsValid() {
				continue
			}
			placed[ip] = true
			step := lang.HostAddress{Node: lang.NodeRef{Name: holder.name}, Op: "add", IP: ip}
			p.staticAddresses = append(p.staticAddresses, step)
			p.assume("an administrator has added %s, the static address of %s, to %s", ip, o.ID(), holder.name)
		}
	}
}

// staticHolder returns the node that has a static IP of the given Egress, or nil. If the input has Nodes, or the Egress
// comes from a cluster, the status of the Egress must confirm the address. Otherwise the first node gets it.
func (p *Plan) staticHolder(egress *untyped.Object, ip netip.Addr) *node {
	status := untyped.DecodeAs[v1beta1.EgressStatus](egress.Map("status"))
	isHeld := status.EgressNode != "" && slices.Contains(parseAddrs(status.IPs()...), ip)
	for _, n := range p.nodes {
		if isHeld && n.name == status.EgressNode {
			return n
		}
	}
	if p.hasNodeObjects() || (egress.Live && !isHeld) {
		return nil
	}
	return p.nodes[0]
}

// keepEgressStatuses fills in p.RealEgresses. It keeps none if the input changes a pool or a Node, because that may
// correct what the statuses report.
func (p *Plan) keepEgressStatuses() {
	if p.changesPlacement() {
		return
	}
	p.RealEgresses = map[string]*v1beta1.Egress{}
	for _, o := range p.kept {
		if o.Is(kube.KindEgress) && o.Live && (o.Map("status") != nil || p.Real.IsSet()) {
			p.RealEgresses[o.Name] = &v1beta1.Egress{
				Spec:   *untyped.DecodeAs[v1beta1.EgressSpec](o.Map("spec")),
				Status: *untyped.DecodeAs[v1beta1.EgressStatus](o.Map("status")),
			}
		}
	}
}

// findUncheckedInEgresses adds to p.Unchecked the fields of pools and Egresses whose effect no tested connection shows.
func (p *Plan) findUncheckedInEgresses() {
	add := func(o *untyped.Object, field, why string, isHarmless func(before, after untyped.Fields) bool) {
		spec := maps.Clone(o.Map("spec"))
		spec.KeepOnly(field)
		p.Unchecked = append(p.Unchecked, unchecked.Part{
			Key: o.ID() + " " + field, Check: finding.ChangeNotChecked, Object: o.ID(), File: o.Manifest.File,
			Why: o.ID() + " " + why, Content: untyped.Fields{"spec": map[string]any(spec)},
			OnlyEdits: true, Live: o.Live, IsHarmless: isHarmless,
		})
	}
	for _, o := range p.kept {
		if o.Is(kube.KindExternalIPPool, kube.KindIPPool) {
			add(o, "subnetInfo", "depends on routers and VLANs that the input does not show", keepsSubnet)
		} else if o.Is(kube.KindEgress) {
			add(o, "bandwidth", "has a rate limit, which is not evaluated", keepsBandwidth)
		}
	}
	if !p.hasNodeObjects() {
		for _, pool := range p.usedPools() {
			add(pool, "nodeSelector", "selects Nodes that the input lacks", keepsNodes)
		}
	}
}

// UntestedEgressEdits returns a finding for each Egress and ExternalIPPool whose spec has changed since the earlier
// plan, although no tested connection uses the object. Its Pods, its pool or its Egresses may be in another repository.
// tested has the names of the Egresses through which a simulated Pod leaves the cluster.
func (p *Plan) UntestedEgressEdits(earlier *Plan, tested map[string]bool) (out []finding.Finding) {
	compare := func(o *untyped.Object, isHarmless func(before, after untyped.Fields) bool, fields ...string) {
		old := earlier.byID[o.ID()]
		if old == nil {
			return
		}
		partOf := func(version *untyped.Object) []unchecked.Part {
			spec := maps.Clone(version.Map("spec"))
			spec.KeepOnly(fields...)
			return []unchecked.Part{{
				Key: o.ID() + " " + fields[0], Check: finding.ChangeNotChecked, Object: o.ID(), File: o.Manifest.File,
				Why: "No tested connection uses " + o.ID(), Content: untyped.Fields{"spec": map[string]any(spec)},
				Live: version.Live, IsHarmless: isHarmless,
			}}
		}
		if f, differs := unchecked.Compare(partOf(old), partOf(o)); differs {
			out = append(out, f)
		}
	}
	testedPools := p.poolsOf(func(egress *untyped.Object) bool { return tested[egress.Name] })
	usedPools := p.usedPools()
	for _, o := range p.kept {
		switch {
		case o.Is(kube.KindEgress) && !tested[o.Name]:
			compare(o, nil, "egressIP", "egressIPs", "externalIPPool", "externalIPPools", "appliedTo", "to")
		case o.Is(kube.KindExternalIPPool) && !slices.Contains(testedPools, o):
			compare(o, keepsRanges, "ipRanges")
			if p.hasNodeObjects() || !slices.Contains(usedPools, o) { // otherwise see findUncheckedInEgresses
				compare(o, keepsNodes, "nodeSelector")
			}
		}
	}
	return out
}

// UntestedEgressRemovals is like UntestedEgressEdits, for the Egresses and pools that only the earlier plan has. That
// includes renamed objects. tested has the names of the Egresses that a simulated Pod of the earlier plan has used.
func (p *Plan) UntestedEgressRemovals(earlier *Plan, tested map[string]bool) (out []finding.Finding) {
	testedPools := earlier.poolsOf(func(egress *untyped.Object) bool { return tested[egress.Name] })
	for _, o := range earlier.kept {
		isUntestedEgress := o.Is(kube.KindEgress) && !tested[o.Name]
		isUntestedPool := o.Is(kube.KindExternalIPPool) && !slices.Contains(testedPools, o)
		if p.byID[o.ID()] != nil || !(isUntestedEgress || isUntestedPool) {
			continue
		}
		was := unchecked.Part{
			Key: o.ID(), Check: finding.ChangeNotChecked, Object: o.ID(), Why: "No tested connection uses " + o.ID(),
		}
		removal, _ := unchecked.Compare([]unchecked.Part{was}, nil)
		out = append(out, removal)
	}
	return out
}

// keepsRanges reports whether the later version of a pool contains each range of the earlier version.
func keepsRanges(before, after untyped.Fields) bool {
	now := rangesOf(&untyped.Object{Fields: after})
	return !slices.ContainsFunc(rangesOf(&untyped.Object{Fields: before}), func(r addrRange) bool {
		return !now.covers(r)
	})
}

// keepsSubnet reports whether two versions of a pool describe the same subnet. An omitted VLAN equals VLAN 0.
func keepsSubnet(before, after untyped.Fields) bool {
	was := untyped.DecodeAs[v1beta1.SubnetInfo](before.Map("spec", "subnetInfo"))
	is := untyped.DecodeAs[v1beta1.SubnetInfo](after.Map("spec", "subnetInfo"))
	return *was == *is
}

// keepsBandwidth reports whether the later version of an Egress allows at least the earlier rate and burst.
func keepsBandwidth(before, after untyped.Fields) bool {
	if after.Map("spec", "bandwidth") == nil {
		return true
	}
	for _, field := range []string{"rate", "burst"} {
		was, oldErr := resource.ParseQuantity(before.Text("spec", "bandwidth", field))
		is, newErr := resource.ParseQuantity(after.Text("spec", "bandwidth", field))
		if oldErr != nil || newErr != nil || is.Cmp(was) < 0 {
			return false
		}
	}
	return true
}

// keepsNodes reports whether the later version of a pool needs no new assumption about nodes: it selects all nodes that
// the earlier version selects, or a node without special labels.
func keepsNodes(before, after untyped.Fields) bool {
	selector := nodeSelectorOf(after)
	return selector.includes(nodeSelectorOf(before)) || selector.selects(&node{})
}
