package check

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/serviceip"
	"towtank/internal/peer"
)

const (
	// maxLoadBalancers limits the number of load balancers to which a run connects.
	maxLoadBalancers = 50
	// connectTimeout allows for one retransmission of the SYN.
	connectTimeout = 2 * time.Second
)

func connectFromHere(ctx context.Context, to netip.AddrPort) error {
	conn, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// loadBalancerChecks returns a Check for each Service that takes its address from a pool, and for each other load
// balancer that is pending.
func (c *cluster) loadBalancerChecks(ctx context.Context, f *clusterState, clients []*client) []Check {
	checks := make([]Check, len(f.balancers))
	var wait sync.WaitGroup
	connections := 0
	for i := range f.balancers {
		svc := &f.balancers[i]
		name := svc.Namespace + "/" + svc.Name
		checks[i] = Check{What: "Load balancer", To: name}
		result := &checks[i]
		hasEndpoint := len(f.nodesByService[name]) > 0
		switch health, isPooled := addresshealth.WithEndpoints(svc, hasEndpoint); {
		case !isPooled && len(svc.Status.LoadBalancer.Ingress) > 0:
			*result = Check{} // Another program provides it.
		case !isPooled:
			result.advise("%s is <pending>; for an address from a pool, give it the annotation %s", name,
				serviceip.PoolAnnotation)
		case !serviceip.IsGiven(svc):
			result.Why = fmt.Sprintf("Service %s is <pending>: %s", name, health)
		case health.Reason == addresshealth.ReasonNoEndpoints:
			result.advise("no node holds the address of %s: %s", name, health)
		case !hasEndpoint && health.State == addresshealth.Working:
			result.advise("%s has no ready endpoint", name)
		case health.State >= addresshealth.Degraded:
			result.Why = fmt.Sprintf("Service %s: %s", name, health)
		case connections == maxLoadBalancers:
			result.leaveUntested("%s works according to its status; only %d are tested", name, maxLoadBalancers)
		default:
			connections++
			wait.Go(func() { c.connectToLoadBalancer(ctx, svc, clients, result) })
		}
	}
	wait.Wait()
	return slices.DeleteFunc(checks, func(c Check) bool { return c.What == "" })
}

// connectToLoadBalancer connects to the first TCP port of the Service, and completes the given result. Only a client
// outside the cluster passes through the holder of the address, because nodes serve their own clients. This machine may
// have no route to the address, so the Check fails only if a Pod cannot connect either.
func (c *cluster) connectToLoadBalancer(ctx context.Context, svc *corev1.Service, clients []*client, result *Check) {
	name := result.To
	i := slices.IndexFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool { return p.Protocol == corev1.ProtocolTCP })
	ip, err := netip.ParseAddr(svc.Status.LoadBalancer.Ingress[0].IP)
	if i < 0 || err != nil {
		result.leaveUntested("%s works according to its status; only TCP ports are tested", name)
		return
	}
	to := netip.AddrPortFrom(ip, uint16(svc.Spec.Ports[i].Port))
	if c.connectFromHere(ctx, to) == nil {
		result.OK = true
		result.To = fmt.Sprintf("%s answers this machine at %s", name, to)
		return
	}
	silence := fmt.Sprintf("%s does not answer this machine at %s", name, to)
	i = slices.IndexFunc(clients, func(c *client) bool { return c.inPodNetwork })
	if i < 0 {
		result.advise("%s, and no test Pod could try it", silence)
		return
	}
	// Peers of earlier releases ignore ConnectOnly, and then send the HTTP request.
	flow := peer.Flow{Proto: "tcp", To: ip, Port: to.Port(), HTTP: true, ConnectOnly: true}
	inside := &probe{from: clients[i], flow: flow, times: 1}
	runProbes(ctx, []*probe{inside}, connectTimeout)
	switch {
	case inside.ok:
		result.advise("%s, but answers Pods; try it from a client that has a route to the address", silence)
	case inside.skipped:
		result.advise("%s, and the time was up before a Pod could try it (see --timeout)", silence)
	case len(svc.Spec.LoadBalancerSourceRanges) > 0 || c.mayHavePolicies(ctx, svc.Namespace):
		result.advise("%s or a Pod, which its loadBalancerSourceRanges or a network policy may intend", silence)
	default:
		result.Why = fmt.Sprintf("Service %s or %s: %s", silence, inside.from.name, describeFailure(inside))
	}
}

// mayHavePolicies reports whether the namespace has a NetworkPolicy, or the cluster has a ClusterNetworkPolicy. It also
// returns true if the policies cannot be listed.
func (c *cluster) mayHavePolicies(ctx context.Context, namespace string) bool {
	list, err := c.Kube.NetworkingV1().NetworkPolicies(namespace).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil || len(list.Items) > 0 {
		return true
	}
	clusterWide, err := c.clusterPolicies(ctx)
	return err != nil || len(clusterWide) > 0
}

func (c *Check) advise(format string, a ...any) {
	c.leaveUntested(format, a...)
	c.Advice = true
}

func (c *Check) leaveUntested(format string, a ...any) {
	c.OK = true
	c.Untested = true
	c.To = fmt.Sprintf(format, a...)
}
