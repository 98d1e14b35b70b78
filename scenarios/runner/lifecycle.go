package runner

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

const (
	// shutdownGracePeriod is how long a node that shuts down waits for its Pods. It checks them every
	// shutdownPollInterval.
	shutdownGracePeriod  = 30 * time.Second
	shutdownPollInterval = 100 * time.Millisecond
	// powerOffDelay is how long a machine that shuts down stays on the network after its last Pod has ended.
	powerOffDelay = 5 * time.Second
)

// runLifecycleStep runs the steps api-backup, namespace-terminate, node-drain and node-shutdown. They consist of API
// changes and of other steps, so backends need not implement them.
func (r *Runner) runLifecycleStep(st lang.Step, s *Step) error {
	switch t := st.(type) {
	case lang.APIBackup:
		r.tank.API((*kube.Cluster).Backup)
	case lang.NamespaceTerminate:
		return asRejected(r.withAPI(func(k *kube.Cluster) error { return k.TerminateNamespace(t.Name) }))
	case lang.NodeDrain:
		n, err := r.resolver.node(t.Node)
		if err != nil {
			return asInvalidStep(err)
		}
		return asRejected(r.withAPI(func(k *kube.Cluster) error { return k.DrainNode(n.Name) }))
	case lang.NodeShutdown:
		return r.shutDown(t, s)
	}
	return nil
}

// shutDown runs a graceful node shutdown in the kubelet's order: the Node reports it, the ordinary Pods end, and then
// the critical Pods end, which are the agent and Open vSwitch. The machine powers off some time later.
func (r *Runner) shutDown(t lang.NodeShutdown, s *Step) error {
	n, err := r.resolver.node(t.Node)
	if err != nil {
		return asInvalidStep(err)
	}
	if err := r.withAPI(func(k *kube.Cluster) error { return k.ShutDownNode(n.Name) }); err != nil {
		return asRejected(err)
	}
	if err := r.awaitPodTermination(n.Name, s); err != nil {
		return err
	}
	node := lang.NodeRef{Name: n.Name}
	for _, step := range []lang.Step{
		lang.Agent{Node: node, Op: "stop"},
		lang.OVS{Node: node, Op: "kill"},
		lang.Advance{Duration: powerOffDelay},
		lang.NodeDown{Node: node},
	} {
		if err := r.runOnTank(step, s); err != nil {
			return err
		}
	}
	return nil
}

// awaitPodTermination lets time pass until the node's terminating Pods are gone, for at most shutdownGracePeriod. It
// does not settle the cluster, because a kubelet does not wait for the agents to finish their work.
func (r *Runner) awaitPodTermination(node string, s *Step) error {
	for range shutdownGracePeriod / shutdownPollInterval {
		terminating := false
		for _, o := range r.resolver.list(kube.KindPod) {
			pod := o.(*corev1.Pod)
			terminating = terminating || (pod.Spec.NodeName == node && pod.DeletionTimestamp != nil)
		}
		// Time also passes after the last Pod has gone, so that its sandbox is removed.
		if err := r.runOnTank(lang.Advance{Duration: shutdownPollInterval}, s); err != nil {
			return err
		}
		if !terminating {
			break
		}
	}
	return nil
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
		for _, o := range r.resolver.list(kube.KindNode) {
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
