package check

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/plugin/unit"
	"towtank/scenarios/reference"
	"towtank/sim/kube"
)

// Cluster is what the invariants that hold on every backend need to know of a cluster: what nodes were told, who holds
// an address, which nodes are quiet. A backend that cannot know something says so here, and the invariant is not
// checked.
type Cluster interface {
	// API runs f alone with the objects of the API.
	API(f func(k *kube.Cluster))
	// Told returns the Kubernetes objects that a node's agent has received. A backend that cannot see that returns
	// those of the API once the node is quiet.
	Told(node string) *reference.View
	// Holders are the nodes that are up and have an address.
	Holders(ip netip.Addr) []string
	// State is that of all nodes, in the order of the file.
	State() []NodeState
	// MembersSettled reports whether gossip has had the time to find out which nodes are alive.
	MembersSettled() bool
	// GroupsKept reports whether EgressGroups say which Pods an Egress applies to, and their controller is quiet.
	GroupsKept() bool
}

// NodeState says whether a node had the time to do what it was told.
type NodeState struct {
	Name string
	// Unquiet is the reason why the node may lag behind what it was told, "" if it must not. UnquietHost is the same
	// for what needs no switch, such as addresses.
	Unquiet, UnquietHost string
	Off                  bool // it has no power
}

// Common checks what holds on every backend.
type Common struct {
	Cluster
	count int
}

// onAllBackends are the invariants that are checked after every settle, on every backend.
var onAllBackends = []func(*Common) []Result{(*Common).egressHolders}

// AfterSettle checks them.
func (c *Common) AfterSettle() []Result {
	var out []Result
	for _, check := range onAllBackends {
		out = append(out, check(c)...)
	}
	return out
}

func (c *Common) list(kind kube.Kind) (list []runtime.Object) {
	c.API(func(k *kube.Cluster) { list = k.List(kind) })
	return list
}

// get returns an object, nil if there is none.
func (c *Common) get(kind kube.Kind, namespace, name string) (o runtime.Object) {
	c.API(func(k *kube.Cluster) {
		if found, err := k.Get(kind, namespace, name); err == nil {
			o = found
		}
	})
	return o
}

// Orphaned says why a unit of an agent belongs to nothing that exists in Kubernetes, "" if it does. pod is that of a
// sandbox, "" if the agent knows none.
func (c *Common) Orphaned(u, pod string) string {
	kind, rest := unit.Split(u)
	switch kind {
	case unit.Host.Kind, unit.ServiceRest.Kind, unit.Observe.Kind, unit.EgressLocal.Kind:
		return ""
	case unit.Sandbox.Kind:
		if pod == "" {
			return "sandbox " + rest + " is known no more"
		}
		return c.absent(kube.KindPod, pod)
	case unit.PodEgress.Kind:
		return c.absent(kube.KindPod, rest)
	case unit.Node.Kind:
		return c.absent(kube.KindNode, rest)
	case unit.ServiceSkip.Kind, unit.ServiceHealth.Kind:
		return c.absent(kube.KindService, rest)
	case unit.ServicePort.Kind:
		return c.servicePort(unit.ServicePort.Key(u))
	case unit.ServiceRelay.Kind:
		return c.serviceAddress(unit.ServiceRelay.Key(u))
	case unit.PodIP.Kind:
		for _, o := range c.list(kube.KindIPPool) {
			for _, a := range o.(*v1beta1.IPPool).Status.IPAddresses {
				if a.IPAddress == rest && a.Owner.Pod != nil {
					return c.absent(kube.KindPod, a.Owner.Pod.Namespace+"/"+a.Owner.Pod.Name)
				}
			}
		}
		return "no Pod has " + rest + " from an IPPool"
	case unit.EgressIP.Kind, unit.EgressHop.Kind:
		ip, err := netip.ParseAddr(rest)
		if err != nil {
			return u + ": " + err.Error()
		}
		for _, o := range c.list(kube.KindEgress) {
			if reference.Names(o.(*v1beta1.Egress), ip) {
				return ""
			}
		}
		return "no Egress has " + rest
	}
	return "unit " + u + " is of no known kind"
}

func (c *Common) absent(kind kube.Kind, key string) string {
	ns, name, namespaced := strings.Cut(key, "/")
	if !namespaced {
		ns, name = "", key
	}
	if c.get(kind, ns, name) == nil {
		return fmt.Sprintf("%s %s does not exist", kind, key)
	}
	return ""
}

// serviceAddress looks for a Service with an external IP or a load balancer's address.
func (c *Common) serviceAddress(a netip.Addr) string {
	for _, o := range c.list(kube.KindService) {
		if reference.HasExternal(o.(*corev1.Service), a) {
			return ""
		}
	}
	return "no Service has " + a.String()
}

// servicePort looks for what a unit is named after. A port without a name goes by its protocol.
func (c *Common) servicePort(of unit.Port) string {
	key, port := of.Service, of.Name
	ns, name, _ := strings.Cut(key, "/")
	svc, _ := c.get(kube.KindService, ns, name).(*corev1.Service)
	if svc == nil {
		return "Service " + key + " does not exist"
	}
	has := slices.ContainsFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool {
		return p.Name == port || p.Name == "" &&
			(strings.EqualFold(string(p.Protocol), port) || p.Protocol == "" && port == "tcp")
	})
	if !has {
		return "Service " + key + " has no port " + port
	}
	return ""
}
