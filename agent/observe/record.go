package observe

import (
	"net/netip"
	"strconv"
	"strings"
	"time"

	"towtank/agent/config"
	"towtank/agent/observe/flowrecord"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/unit"
	"towtank/datapath/openflow"
)

// firstEphemeral is the lowest port that Linux gives to clients by default (net.ipv4.ip_local_port_range).
const firstEphemeral = 32768

// Record stores and counts the connection in the switch's report r. It ignores packets that do not open a connection,
// and connections that are already recorded. It does not record a denial for which state.Judge.IsPrematureDenial is
// true.
func (o *Observer) Record(r *pipeline.Report) {
	if r.Copied {
		o.losses.received++
	}
	if !r.Opens {
		return
	}
	if r.Denied && o.state.Judge != nil && o.state.Judge.IsPrematureDenial(r.Drop()) {
		if !r.Copied {
			return
		}
		r.Denied = false
	}
	now := o.env.Clock.Now()
	x := flowrecord.Record{
		Time:        now.UTC(),
		Node:        o.env.Cfg.NodeName,
		ClientPort:  r.Client.Port(),
		Masqueraded: r.Masqueraded,
	}
	x.Verdict = o.verdict(r)
	x.Protocol = protocolName(r.Proto)
	x.Port = r.Server.Port()
	x.Client, x.Server = o.describeEnd(r.Client.Addr()), o.describeEnd(r.Server.Addr())
	if o.isDuplicate(r, &x, now) {
		return
	}
	if !x.Server.IsPod() && !x.Server.IsNode() && !o.isInCluster(r.Server.Addr()) {
		x.Server.Name = o.state.Names.NameOf(unit.Way{Client: r.Client.Addr(), Server: r.Server.Addr()})
	}
	if x.Client.IsNode() && x.Client.Node == x.Node && x.Server.IsPod() && !o.pipeline().IsOwn(r) {
		x.Client.Node = "" // The client only uses an address of the node, and policies apply to it.
	}
	dialled := r.Dialled.Addr()
	if r.Group != 0 {
		x.Service, x.ServicePort, dialled = o.state.Frontends.Dialled(r.Group, dialled)
	}
	if r.Dialled != r.Server {
		x.Dialled = netip.AddrPortFrom(dialled, r.Dialled.Port())
	}
	x.Policy, x.Direction = o.decidingPolicies(r)
	x.EgressIP = o.egressIP(r)

	o.ring.add(x)
	switch {
	// This is only the Egress node; the client's node counts the connection.
	case r.Mark != 0 && x.Client.Node != x.Node:
	case x.Verdict.Delivered():
		o.delivered.add(&x)
	default:
		o.denied.add(&x)
	}
}

func (o *Observer) verdict(r *pipeline.Report) flowrecord.Verdict {
	switch {
	case r.Refused:
		return flowrecord.Rejected
	case !r.Denied:
		return flowrecord.Allowed
	case r.Copied || o.env.Cfg.NetworkPolicy == config.PolicyAudit:
		return flowrecord.Audited
	}
	return flowrecord.Dropped
}

// isDuplicate reports whether the switch's report r belongs to a connection that is already recorded. If the connection
// may cause duplicates later, isDuplicate remembers it. The parameter x is the record that is being built for the
// report.
//
// Duplicates have two causes. First, the switch reports every packet that it does not forward, including
// retransmissions. Second, a UDP reply that arrives after the conntrack entry has expired looks like a new connection
// to the client's port.
func (o *Observer) isDuplicate(r *pipeline.Report, x *flowrecord.Record, now time.Time) bool {
	if r.Proto == openflow.ProtoUDP && !r.Refused {
		if o.recent.has(connectionKey{proto: r.Proto, from: r.Server, to: r.Client, pod: x.Server.Pod}, now) {
			return true
		}
		if r.Copied && r.Client.Port() >= firstEphemeral && r.Server.Port() < firstEphemeral {
			o.recent.add(connectionKey{proto: r.Proto, from: r.Client, to: r.Server, pod: x.Client.Pod}, now)
		}
	}
	if r.Copied {
		return false
	}
	key := connectionKey{r.Proto, r.Client, r.Dialled, r.Sequence, x.Client.Pod, x.Verdict}
	old := o.recent.has(key, now)
	o.recent.add(key, now)
	return old
}

// describeEnd describes one end of a connection, given its address a. The result names the local Pod or the node that
// currently has this address, if there is one.
func (o *Observer) describeEnd(a netip.Addr) flowrecord.End {
	e := flowrecord.End{Address: a}
	v := o.state.View
	if list := v.SandboxesAt.Peek(a); len(list) > 0 {
		s := list[0]
		e.Namespace = s.PodNamespace
		e.Pod = s.PodName
		e.Node = o.env.Cfg.NodeName
		if v.IsOfItsPod(s) {
			e.Kind, e.Workload = flowrecord.WorkloadOf(o.state.Pods.Peek(s.PodKey()))
		}
		return e
	}
	if !a.IsValid() {
		return e
	}
	if nodes := v.NodesAt.Peek(a); len(nodes) > 0 {
		e.Node = nodes[0]
	} else if node := v.NodeOfPods(a); node != "" {
		for _, cidr := range v.Nodes.Peek(node).PodCIDRs {
			if config.GatewayOf(cidr) == a {
				e.Node = node
			}
		}
	}
	return e
}

func (o *Observer) isInCluster(a netip.Addr) bool {
	return !a.IsValid() || o.state.View.NodeOfPods(a) != "" || o.state.View.NodeOfPooled(a) != ""
}

// decidingPolicies returns the comma-separated names of the policies that denied the reported connection, and the
// direction in which they apply. For an allowed connection, it returns the policy of the last rule that allowed the
// connection. Both results are "" if the connection was allowed without a rule, or was refused because its Service has
// no endpoint.
func (o *Observer) decidingPolicies(r *pipeline.Report) (policies, direction string) {
	if o.state.Judge == nil || r.Refused {
		return "", ""
	}
	subjects := [...]netip.Addr{rule.Egress: r.Client.Addr(), rule.Ingress: r.Server.Addr()}
	if r.Denied {
		names := o.state.Judge.DecidingPolicies(r.DeniedBy, r.Direction, subjects[r.Direction])
		return strings.Join(names, ", "), r.Direction.String()
	}
	for d := rule.Egress; d <= rule.Ingress && r.AllowedBy != 0; d++ {
		if names := o.state.Judge.DecidingPolicies(r.AllowedBy, d, subjects[d]); len(names) > 0 {
			return strings.Join(names, ", "), d.String()
		}
	}
	return "", ""
}

// egressIP returns the Egress IP with which the reported connection leaves the cluster, from this node or from another
// one. It returns the invalid address if the connection uses no Egress IP.
func (o *Observer) egressIP(r *pipeline.Report) netip.Addr {
	v, server := o.state.View, r.Server.Addr()
	if r.Tunnel.IsValid() && v.NodeOfPods(server) == "" && v.NodeOfPooled(server) == "" &&
		v.EgressesAt.Holds(r.Tunnel) {
		return r.Tunnel
	}
	ip, _ := o.env.Marks.IP(r.Mark)
	return ip
}

func protocolName(proto uint8) string {
	switch name := rule.ProtocolName(proto); {
	case name != "":
		return name
	case proto == openflow.ProtoICMP:
		return "ICMP"
	case proto == openflow.ProtoICMPv6:
		return "ICMPv6"
	}
	return strconv.Itoa(int(proto))
}
