package sim

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/pods/portmap"
)

// portMapping holds the host ports and iptables rules that the CNI plugin portmap has installed for one sandbox.
type portMapping struct {
	sandbox *sandbox
	ports   []corev1.ContainerPort
	rules   []portmap.Rule
}

// portmap models the CNI plugin portmap for sandbox s. On ADD, it adds the iptables rules for the Pod's host ports. On
// DEL, it deletes the rules. prev is the result of the previous plugin in the chain. Secondary interfaces are ignored.
func (n *Node) portmap(verb boundary.CNIVerb, s *sandbox, prev *boundary.CNIResult) error {
	if s.Ifname != boundary.FirstInterface {
		return nil
	}
	// The rules of containers from before a reboot were lost with the node.
	n.mappings = slices.DeleteFunc(n.mappings, func(m portMapping) bool { return m.sandbox.Lost() })
	i := slices.IndexFunc(n.mappings, func(m portMapping) bool { return m.sandbox == s })
	if verb == boundary.CNIDel && i >= 0 {
		m := n.mappings[i]
		n.mappings = slices.Delete(n.mappings, i, i+1)
		for _, r := range m.rules {
			_, _ = n.ns.Exec(r.Delete()) // like portmap, ignore a rule that is already gone
		}
		return n.flushHostPorts(m)
	}
	pod := kubeletOf(n.world).Pod(s.Pod)
	if verb != boundary.CNIAdd || i >= 0 || pod == nil || prev == nil || s.Lost() {
		return nil
	}
	m := portMapping{sandbox: s, ports: portmap.Ports(pod)}
	if len(m.ports) == 0 {
		return nil
	}
	for _, ip := range prev.IPs {
		m.rules = append(m.rules, portmap.Rules(m.ports, ip)...)
	}
	n.mappings = append(n.mappings, m)
	for _, r := range m.rules {
		if _, err := n.ns.Exec(r.Add()); err != nil {
			return err
		}
	}
	return n.flushHostPorts(m)
}

// flushHostPorts deletes the conntrack entries for the UDP host ports of mapping m. Otherwise these entries would keep
// existing clients on the old path.
func (n *Node) flushHostPorts(m portMapping) error {
	n.ByHand()
	for _, p := range m.ports {
		if p.Protocol != corev1.ProtocolUDP {
			continue
		}
		if _, err := n.ns.Exec(fmt.Sprintf("conntrack -D -p udp --dport %d", p.HostPort)); err != nil {
			return err
		}
	}
	return nil
}

// withPortmap chains the portmap plugin after Towtank's plugin, as the default network configuration does. For a DEL,
// it runs portmap at once. It returns a callback to use in place of done. That callback runs portmap after a successful
// ADD, and passes the reply or portmap's error to done.
func (n *Node) withPortmap(verb boundary.CNIVerb, s *sandbox, done func(boundary.CNIReply)) func(boundary.CNIReply) {
	var err error
	if verb == boundary.CNIDel {
		err = n.portmap(verb, s, nil)
	}
	return func(r boundary.CNIReply) {
		if verb == boundary.CNIAdd && r.Err == nil {
			err = n.portmap(verb, s, r.Result)
		}
		if err != nil {
			r = boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNIConfigInterface,
				Msg: "portmap: " + err.Error()}}
		}
		done(r)
	}
}

// HostPort returns the Pod and the address to which the node forwards a host port. It returns false unless exactly one
// container has that port and protocol. The container must also be running, have an address of the IP family, and set
// no hostIP.
func (n *Node) HostPort(port uint16, protocol corev1.Protocol, v6 bool) (pod string, to netip.AddrPort, ok bool) {
	found := 0
	for _, m := range n.mappings {
		for _, p := range m.ports {
			if uint16(p.HostPort) != port || p.Protocol != protocol || m.sandbox.Lost() {
				continue
			}
			found++
			for _, a := range m.sandbox.Addresses() {
				if a.Is6() == v6 && p.HostIP == "" && m.sandbox.Runs() {
					pod, to = m.sandbox.Pod, netip.AddrPortFrom(a, uint16(p.ContainerPort))
				}
			}
		}
	}
	return pod, to, found == 1 && to.IsValid()
}
