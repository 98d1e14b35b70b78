package node

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/unit"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
)

// Owners checks that each unit of an agent belongs to an existing Kubernetes object. A unit is a piece of desired
// state, such as the flows of one Service port.
type Owners struct{ invariant.Cluster }

// Orphaned checks whether the agent's unit u has outlived its Kubernetes object. A unit is a piece of desired state,
// such as one Service port. Orphaned returns a description of the missing object, or "" if the object exists or the
// unit needs none. If u belongs to a sandbox, pod is the namespace/name of the sandbox's Pod, or "" if the agent knows
// no such Pod.
func (c Owners) Orphaned(u, pod string) string {
	kind, rest := unit.Split(u)
	if kind.Permanent || kind == unit.EgressLocal.Kind || kind == unit.Answers.Kind {
		return ""
	}
	switch kind {
	case unit.Sandbox.Kind:
		if pod == "" {
			return "sandbox " + rest + " is known no more"
		}
		return c.missingObject(kube.KindPod, pod)
	case unit.PodEgress.Kind, unit.PodPolicy.Kind, unit.PodDomains.Kind:
		return c.missingObject(kube.KindPod, rest)
	case unit.Node.Kind:
		return c.missingObject(kube.KindNode, rest)
	case unit.ServiceSkip.Kind, unit.ServiceHealth.Kind:
		return c.missingObject(kube.KindService, rest)
	case unit.ServicePort.Kind:
		return c.missingServicePort(unit.ServicePort.Key(u))
	case unit.ServiceRelay.Kind:
		return c.missingServiceAddress(unit.ServiceRelay.Key(u))
	case unit.PodIP.Kind:
		for _, o := range invariant.List(c, kube.KindIPPool) {
			for _, a := range o.(*v1beta1.IPPool).Status.IPAddresses {
				if a.IPAddress == rest && a.Owner.Pod != nil {
					return c.missingObject(kube.KindPod, a.Owner.Pod.Namespace+"/"+a.Owner.Pod.Name)
				}
			}
		}
		return "no Pod has " + rest + " from an IPPool"
	case unit.EgressIP.Kind, unit.EgressHop.Kind, unit.EgressVLAN.Kind:
		ip, err := netip.ParseAddr(rest)
		if err != nil {
			return u + ": " + err.Error()
		}
		for _, o := range invariant.List(c, kube.KindEgress) {
			if reference.Names(o.(*v1beta1.Egress), ip) {
				return ""
			}
		}
		for _, o := range invariant.List(c, kube.KindService) {
			if fromPool, _ := reference.BalancerOf(o.(*corev1.Service)); fromPool == ip {
				return ""
			}
		}
		return "no Egress has " + rest + ", and no Service has it from a pool"
	case unit.PeerPod.Kind:
		return "" // it only records a flush, which leaves nothing on the node
	case unit.PolicyTables.Kind, unit.PolicyRule.Kind, unit.PolicyAddress.Kind, unit.PolicyPorts.Kind,
		unit.PolicyDomain.Kind:
		// Policies share most of these units.
		if len(invariant.List(c, kube.KindNetworkPolicy))+len(invariant.List(c, kube.KindClusterNetworkPolicy)) == 0 {
			return "no network policy exists"
		}
		return ""
	}
	return "unit " + u + " is of no known kind"
}

func (c Owners) missingObject(kind kube.Kind, key string) string {
	ns, name, namespaced := strings.Cut(key, "/")
	if !namespaced {
		ns = ""
		name = key
	}
	if invariant.Get(c, kind, ns, name) == nil {
		return fmt.Sprintf("%s %s does not exist", kind, key)
	}
	return ""
}

// missingServiceAddress returns "" if the address a is an external IP or load-balancer IP of a Service, and a message
// otherwise.
func (c Owners) missingServiceAddress(a netip.Addr) string {
	for _, o := range invariant.List(c, kube.KindService) {
		if reference.HasExternal(o.(*corev1.Service), a) {
			return ""
		}
	}
	return "no Service has " + a.String()
}

// missingServicePort returns "" if the Service port that unitKey names exists, and a message otherwise. An unnamed port
// is identified by its protocol.
func (c Owners) missingServicePort(unitKey unit.Port) string {
	key := unitKey.Service
	port := unitKey.Name
	ns, name, _ := strings.Cut(key, "/")
	svc, _ := invariant.Get(c, kube.KindService, ns, name).(*corev1.Service)
	if svc == nil {
		return "Service " + key + " does not exist"
	}
	has := slices.ContainsFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool {
		sameProtocol := strings.EqualFold(string(p.Protocol), port) || (p.Protocol == "" && port == "tcp")
		return p.Name == port || (p.Name == "" && sameProtocol)
	})
	if !has {
		return "Service " + key + " has no port " + port
	}
	return ""
}
