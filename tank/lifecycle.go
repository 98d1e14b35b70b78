package tank

import (
	"fmt"
	"net/netip"
	"time"

	"towtank/scenarios/lang"
)

// A NodeOption configures the node that [Tank.AddNode] adds. It is one of [Labels], [NodeIP] and [PodCIDR].
type NodeOption interface{ setNode(*lang.NodeJoin) error }

func (l Labels) setNode(n *lang.NodeJoin) error {
	n.Labels = append(n.Labels, l.sorted()...)
	return nil
}

// NodeIP is a [NodeOption] that sets the node's address of one IP family.
type NodeIP string

func (text NodeIP) setNode(n *lang.NodeJoin) error {
	ip, err := netip.ParseAddr(string(text))
	n.IPs = append(n.IPs, ip)
	return err
}

// PodCIDR is a [NodeOption] that sets the node's Pod network of one IP family.
type PodCIDR string

func (text PodCIDR) setNode(n *lang.NodeJoin) error {
	network, err := netip.ParsePrefix(string(text))
	n.PodCIDRs = append(n.PodCIDRs, network)
	return err
}

// AddNode boots a new machine, which joins the cluster. The machine may reuse the name, the address or the Pod CIDR of
// a node that was removed.
//
//	k.RemoveNode("n2").AddNode("n3", tank.PodCIDR("10.10.2.0/24"))
func (k *Tank) AddNode(name string, options ...NodeOption) *Tank {
	k.t.Helper()
	step := lang.NodeJoin{Name: name}
	for _, o := range options {
		if err := o.setNode(&step); err != nil {
			k.t.Fatalf("adding node %s: %v", name, err)
		}
	}
	return k.Do(step.String())
}

// DrainNode cordons a node and deletes its Pods gracefully, as kubectl drain does. The Pods of DaemonSets stay.
func (k *Tank) DrainNode(node string) *Tank {
	k.t.Helper()
	return k.Do("node-drain " + node)
}

// ShutDown shuts a node down gracefully: it reports Ready=False, its Pods terminate, its agent and Open vSwitch stop,
// and it powers off five seconds later. ShutDown returns when the node is off.
func (k *Tank) ShutDown(node string) *Tank {
	k.t.Helper()
	return k.Do("node-shutdown " + node)
}

// RemoveNode removes a machine abruptly and permanently, and deletes its Node and Pods.
func (k *Tank) RemoveNode(node string) *Tank {
	k.t.Helper()
	return k.Do("node-remove " + node)
}

// LoseNode is like [Tank.RemoveNode], but deletes the Node object and its Pods only after the delay deleteAfter. The
// delay must be at least a second.
func (k *Tank) LoseNode(node string, deleteAfter time.Duration) *Tank {
	k.t.Helper()
	return k.Do(fmt.Sprintf("node-remove %s delete-after=%s", node, deleteAfter))
}

// SetNodeIP changes a running node's address to ip. Its address of the other IP family is unchanged.
func (k *Tank) SetNodeIP(node, ip string) *Tank {
	k.t.Helper()
	return k.Do("node-change " + node + " ip=" + ip)
}

// SetMTU sets the MTU of a running node's uplink, in bytes.
func (k *Tank) SetMTU(node string, mtu int) *Tank {
	k.t.Helper()
	return k.Do(fmt.Sprint("node-change ", node, " mtu=", mtu))
}

// FillConntrack simulates other software that occupies the given number of entries in a node's conntrack table. Each
// call replaces the previous number. On real nodes it skips the test.
func (k *Tank) FillConntrack(node string, entries int) *Tank {
	k.t.Helper()
	return k.Do(fmt.Sprint("conntrack-fill ", node, " ", entries))
}

// TerminateNamespace deletes a Namespace as Kubernetes does: first its Pods, with their grace periods, and then its
// other objects.
func (k *Tank) TerminateNamespace(name string) *Tank {
	k.t.Helper()
	return k.Do("namespace-terminate " + name)
}

// BackUpAPI takes a backup of all objects, for [Tank.RestoreAPI].
func (k *Tank) BackUpAPI() *Tank {
	k.t.Helper()
	return k.Do("api-backup")
}

// RestoreAPI restores the API server from the last backup, which rolls back both objects and resource versions.
func (k *Tank) RestoreAPI() *Tank {
	k.t.Helper()
	return k.Do("api-restore")
}
