//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/peer"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// endpointHost is the name of the external host that serves the endpoints of Services without a selector.
const endpointHost = "endpoints"

// endpointAddress returns address number i of the range for endpoints of Services without a selector. One external host
// serves all of these addresses. The range is an otherwise unused part of the nodes' subnet.
func endpointAddress(i int, v6 bool) netip.Addr {
	if v6 {
		b := netip.MustParseAddr("fd00:18::1:0").As16()
		b[13] = byte(1 + i>>16)
		b[14] = byte(i >> 8)
		b[15] = byte(i)
		return netip.AddrFrom16(b)
	}
	return netip.AddrFrom4([4]byte{172, 18, byte(128 + i>>8), byte(i)})
}

// maxEndpoints is the number of addresses that are available for endpoints of Services without a selector.
const maxEndpoints = 32000

// The endpoints of Services without a selector have addresses in endpointNet4 and endpointNet6. Other machines route
// these ranges through the next hops endpointVia4 and endpointVia6. Resolving each address would overflow the kernel's
// neighbour table. All namespaces share that table, and it holds about a thousand entries.
var (
	endpointVia4, endpointNet4 = netip.MustParseAddr("172.18.127.254"), netip.MustParsePrefix("172.18.128.0/17")
	endpointVia6, endpointNet6 = netip.MustParseAddr("fd00:18::ffff"), netip.MustParsePrefix("fd00:18::1:0/112")
)

// startEndpoints creates the external host that serves the endpoints of Services without a selector. It adds routes to
// the endpoint addresses on the running nodes, and on the external hosts in the nodes' subnet.
func (c *cluster) startEndpoints() (err error) {
	var addrs []netip.Addr
	var routes []string
	for _, v6 := range c.families() {
		via := endpointVia4
		net := endpointNet4
		if v6 {
			via = endpointVia6
			net = endpointNet6
		}
		addrs = append(addrs, via)
		routes = append(routes, fmt.Sprintf("route replace %s via %s dev %s", net.Masked(), via, uplink))
	}
	if c.endpoints, err = c.newExternal(endpointHost, addrs, nil, nil); err != nil {
		return err
	}
	text := strings.Join(routes, "\n") + "\n"
	for _, m := range c.nodes() {
		if s := m.netns(); s != nil {
			if err := s.Feed(text, "ip", "-batch", "-"); err != nil {
				return err
			}
			m.forgetForeign()
		}
	}
	for _, x := range c.externals {
		if x.network != nil {
			continue // a host in a VLAN sends everything through its router
		}
		if err := x.space.Feed(text, "ip", "-batch", "-"); err != nil {
			return err
		}
	}
	return nil
}

// setEndpoints gives a Service without a selector t.Count endpoints. One dedicated external host serves all of them. In
// the EndpointSlices, the endpoints are assigned to the nodes t.Nodes round-robin.
func (c *cluster) setEndpoints(t lang.Endpoints) error {
	namespace := t.Namespace
	service := t.Service
	count := t.Count
	if count < 0 || c.endpointsUsed+count > maxEndpoints {
		return fmt.Errorf("endpoints of %s/%s: %d: there are %d addresses left", namespace, service, count,
			maxEndpoints-c.endpointsUsed)
	}
	svc, ok := c.get(kube.KindService, namespace, service).(*corev1.Service)
	if !ok {
		return fmt.Errorf("there is no Service %s/%s", namespace, service)
	}
	if c.endpoints == nil {
		if err := c.startEndpoints(); err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
	}
	var list []kube.SliceEndpoint
	var batch strings.Builder
	for i := range count {
		for _, f := range svc.Spec.IPFamilies {
			a := endpointAddress(c.endpointsUsed+i, f == corev1.IPv6Protocol)
			fmt.Fprintf(&batch, "addr add %s dev %s\n", netip.PrefixFrom(a, transportBits(a)), uplink)
			list = append(list, kube.SliceEndpoint{IP: a, Node: t.Nodes[i%len(t.Nodes)].Name})
		}
	}
	if err := c.endpoints.space.Feed(batch.String(), "ip", "-batch", "-"); err != nil {
		return fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	c.endpointsUsed += count
	for _, p := range svc.Spec.Ports {
		port := uint16(p.TargetPort.IntVal)
		if port == 0 {
			port = uint16(p.Port)
		}
		proto := strings.ToLower(string(p.Protocol))
		if proto == packet.ProtoName(packet.ProtoSCTP) && !onKernel() {
			continue
		}
		if err := c.endpoints.space.Peer.Serve(peer.Port{Proto: proto, Port: port, Name: endpointHost}); err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
	}
	return c.do(func(k *kube.Cluster) error { return k.SetEndpoints(namespace, service, list) })
}
