package scenarios

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// shutdownGracePeriod is how long a node that shuts down waits for its Pods.
const shutdownGracePeriod = 30 * time.Second

// runLifecycleStep runs the steps api-backup, namespace-terminate, node-drain and node-shutdown. They consist of API
// changes and of other steps, so backends need not implement them.
func (r *Runner) runLifecycleStep(st lang.Step, s *Step) error {
	switch t := st.(type) {
	case lang.APIBackup:
		r.tank.API((*kube.Cluster).Backup)
	case lang.NamespaceTerminate:
		return asRejected(r.withAPI(func(k *kube.Cluster) error { return k.TerminateNamespace(t.Name) }))
	case lang.NodeDrain:
		n, err := r.node(t.Node)
		if err != nil {
			return asInvalidStep(err)
		}
		return asRejected(r.withAPI(func(k *kube.Cluster) error { return k.DrainNode(n.Name) }))
	case lang.NodeShutdown:
		return r.shutDown(t, s)
	}
	return nil
}

func (r *Runner) shutDown(t lang.NodeShutdown, s *Step) error {
	n, err := r.node(t.Node)
	if err != nil {
		return asInvalidStep(err)
	}
	if err := r.withAPI(func(k *kube.Cluster) error { return k.ShutDownNode(n.Name) }); err != nil {
		return asRejected(err)
	}
	if err := r.runTimeStep(lang.Settle{Within: shutdownGracePeriod}, s); err != nil {
		return err
	}
	node := lang.NodeRef{Name: n.Name}
	if err := r.runOnTank(lang.Agent{Node: node, Op: "stop"}, s); err != nil {
		return err
	}
	return r.runOnTank(lang.NodeDown{Node: node}, s)
}

// checkAddresses returns an error if the named node cannot use ips as its addresses on the nodes' network. The possible
// reasons are a wrong IP family, a wrong subnet, and an address that is already in use.
func (r *Runner) checkAddresses(node string, ips []netip.Addr) error {
	for _, ip := range ips {
		if !r.hasFamily(ip) {
			return callErrorf("ip: found %s, but the cluster has ip=%s", ip, r.fileOpts.IP)
		}
	}
	if err := r.checkSubnet(node, ips); err != nil {
		return err
	}
	return r.checkUnused(ips, node)
}

func (r *Runner) hasFamily(ip netip.Addr) bool {
	return (ip.Is4() && r.fileOpts.IPv4()) || (ip.Is6() && r.fileOpts.IPv6())
}

// checkJoin returns an error if the Pod CIDRs or addresses of a joining node conflict with the existing cluster.
func (r *Runner) checkJoin(t lang.NodeJoin) error {
	for _, cidr := range t.PodCIDRs {
		if !r.hasFamily(cidr.Addr()) {
			return callErrorf("podCIDR: found %s, but the cluster has ip=%s", cidr, r.fileOpts.IP)
		}
		overlaps := func(text string) bool {
			other, err := netip.ParsePrefix(text)
			return err == nil && other.Overlaps(cidr)
		}
		for _, o := range r.list(kube.KindNode) {
			switch node := o.(*corev1.Node); {
			case node.Name != t.Name && slices.ContainsFunc(node.Spec.PodCIDRs, overlaps):
				return callErrorf("podCIDR: found %s, which Node %s still has", cidr, node.Name)
			case node.Name == t.Name && !slices.Contains(node.Spec.PodCIDRs, cidr.String()):
				return callErrorf("podCIDR: found %s, but Node %s still exists with %v", cidr, t.Name,
					node.Spec.PodCIDRs)
			}
		}
	}
	return r.checkAddresses(t.Name, t.IPs)
}

// NodeOf converts a node-join step to the configuration of the new node.
func NodeOf(t lang.NodeJoin) kube.NodeConfig {
	return kube.NodeConfig{Name: t.Name, IPs: t.IPs, PodCIDRs: t.PodCIDRs, Labels: keyValues(t.Labels)}
}
