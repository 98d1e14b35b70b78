package observe

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/config"
	"towtank/agent/observe/flowrecord"
	"towtank/agent/state"
)

// Objects indexes a cluster's API objects, to map IP addresses to Pods, workloads and nodes.
type Objects struct {
	nodes             []*corev1.Node
	labelsByNamespace map[string]map[string]string
	pods              []*corev1.Pod
	services          []string // "namespace/name" of the Service of each EndpointSlice
	apiServer         []netip.AddrPort
	podsByIP          map[netip.Addr][]*corev1.Pod
	nodeByIP          map[netip.Addr]string
}

// ParseObjects builds an Objects from the JSON List that Cluster.Objects returns.
func ParseObjects(list []byte) (*Objects, error) {
	var all struct{ Items []json.RawMessage }
	if err := json.Unmarshal(list, &all); err != nil {
		return nil, fmt.Errorf("the cluster's objects: %w", err)
	}
	o := &Objects{labelsByNamespace: map[string]map[string]string{}, podsByIP: map[netip.Addr][]*corev1.Pod{},
		nodeByIP: map[netip.Addr]string{}}
	for _, item := range all.Items {
		var meta metav1.PartialObjectMetadata
		err := json.Unmarshal(item, &meta)
		service := meta.Namespace + "/" + meta.Labels[discoveryv1.LabelServiceName]
		switch {
		case meta.Kind == "Namespace":
			o.labelsByNamespace[meta.Name] = meta.Labels
		case meta.Kind == "Node":
			err = decodeAndAdd(item, o.addNode)
		case meta.Kind == "Pod":
			err = decodeAndAdd(item, o.addPod)
		case meta.Kind == "EndpointSlice":
			o.services = append(o.services, service)
			if service == flowrecord.APIService {
				err = decodeAndAdd(item, o.addAPIServer)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", meta.Kind, meta.Name, err)
		}
	}
	return o, nil
}

func decodeAndAdd[T any](data []byte, to func(*T)) error {
	object := new(T)
	err := json.Unmarshal(data, object)
	to(object)
	return err
}

func (o *Objects) addNode(n *corev1.Node) {
	o.nodes = append(o.nodes, n)
	for _, a := range state.NodeOf(n).Addresses {
		o.nodeByIP[a] = n.Name
	}
	for _, cidr := range state.NodeOf(n).PodCIDRs {
		o.nodeByIP[config.GatewayOf(cidr)] = n.Name
	}
}

func (o *Objects) addPod(p *corev1.Pod) {
	if p.Spec.HostNetwork {
		return
	}
	o.pods = append(o.pods, p)
	if p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
		return // its status still shows the IP that it has released
	}
	for _, ip := range p.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil {
			o.podsByIP[a] = append(o.podsByIP[a], p)
		}
	}
}

func (o *Objects) addAPIServer(s *discoveryv1.EndpointSlice) {
	for _, e := range s.Endpoints {
		for _, text := range e.Addresses {
			a, err := netip.ParseAddr(text)
			for _, p := range s.Ports {
				if err == nil && p.Port != nil {
					o.apiServer = append(o.apiServer, netip.AddrPortFrom(a, uint16(*p.Port)))
				}
			}
		}
	}
}

// Name returns the Pod or node that had an IP address at a given time. It can be used as a flowrecord.Namer. It returns
// a Pod only if the Pod's network was ready by that time, because the address may have belonged to another Pod before.
func (o *Objects) Name(a netip.Addr, at time.Time) flowrecord.End {
	e := flowrecord.End{Address: a, Node: o.nodeByIP[a]}
	if pods := o.podsByIP[a]; len(pods) == 1 && !networkReadyTime(pods[0]).After(at) {
		e.Namespace = pods[0].Namespace
		e.Pod = pods[0].Name
		e.Node = pods[0].Spec.NodeName
		e.Kind, e.Workload = flowrecord.WorkloadOf(pods[0])
	}
	return e
}

func networkReadyTime(p *corev1.Pod) time.Time {
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodReadyToStartContainers && c.LastTransitionTime.After(p.CreationTimestamp.Time) {
			return c.LastTransitionTime.Time
		}
	}
	return p.CreationTimestamp.Time
}

// NeedsPods reports whether the connection record r needs an up-to-date list of Pods. That is the case if its client or
// server has a Pod address that no agent has identified. Looking up such an address in outdated Objects may give the
// wrong Pod.
func (o *Objects) NeedsPods(r *flowrecord.Record) bool {
	return slices.ContainsFunc([]flowrecord.End{r.Client, r.Server}, func(e flowrecord.End) bool {
		if e.Node != "" || o.nodeByIP[e.Address] != "" {
			return false
		}
		return len(o.podsByIP[e.Address]) > 0 || o.inPodNetwork(e.Address)
	})
}

// Complete fills in the Pod or node for the client and the server of the connection record r, by looking up their IP
// addresses. It does not change a client or server that an agent has already identified. It also skips a client that
// has an address of the server's node, because that node may have masqueraded the real client.
func (o *Objects) Complete(r *flowrecord.Record) {
	for _, e := range []*flowrecord.End{&r.Client, &r.Server} {
		if e.Node != "" || !e.Address.IsValid() {
			continue
		}
		// If an unidentified client has an address of the server's node, that node has masqueraded it. Leave it
		// unidentified.
		found := o.Name(e.Address, r.Time)
		maybeMasqueraded := e == &r.Client && found.Node == r.Server.Node
		if found.IsPod() || (found.IsNode() && !maybeMasqueraded) {
			*e = found
		}
	}
}

// Has reports whether the object that the filter f names exists in the cluster. It checks only the first of f.Service,
// f.Pod and f.Namespace that is set, and returns true if none is set. A Service is found only if it has an
// EndpointSlice, and Pods on the host network are not found.
func (o *Objects) Has(f Filter) bool {
	f.Verdicts = nil
	if f.Service != "" {
		return slices.ContainsFunc(o.services, func(name string) bool {
			return f.Selects(&flowrecord.Edge{Service: name})
		})
	}
	if f.Pod == "" {
		_, has := o.labelsByNamespace[f.Namespace]
		return has || f.Namespace == ""
	}
	return slices.ContainsFunc(o.pods, func(p *corev1.Pod) bool {
		_, workload := flowrecord.WorkloadOf(p)
		client := flowrecord.End{Namespace: p.Namespace, Pod: p.Name, Workload: workload}
		return f.Selects(&flowrecord.Edge{Client: client})
	})
}

// Nodes returns the names of all Nodes.
func (o *Objects) Nodes() (names []string) {
	for _, n := range o.nodes {
		names = append(names, n.Name)
	}
	return names
}

func (o *Objects) inPodNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(o.nodes, func(n *corev1.Node) bool {
		return slices.ContainsFunc(state.NodeOf(n).PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
	})
}

// workloads returns the workloads, such as Deployments, that appear as a client or server in the given connection
// counts. It omits workloads that no longer have Pods. Each result has the workload's container ports, and the labels
// that all its Pods share.
func (o *Objects) workloads(counts []flowrecord.Count) (list []flowrecord.Workload) {
	named := map[flowrecord.End]bool{}
	for i := range counts {
		named[counts[i].Client] = true
		named[counts[i].Server] = true
	}
	index := map[flowrecord.End]int{}
	for _, p := range o.pods {
		key := flowrecord.End{Namespace: p.Namespace}
		key.Kind, key.Workload = flowrecord.WorkloadOf(p)
		if !named[key] {
			continue
		}
		i, known := index[key]
		if !known {
			i = len(list)
			index[key] = i
			list = append(list, flowrecord.Workload{Namespace: p.Namespace, Kind: key.Kind, Name: key.Workload,
				Labels: maps.Clone(p.Labels), NamespaceLabels: o.labelsByNamespace[p.Namespace],
				Ports: []flowrecord.Port{}})
		}
		w := &list[i]
		maps.DeleteFunc(w.Labels, func(name, value string) bool {
			own, has := p.Labels[name]
			return !has || own != value
		})
		for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
			for _, declared := range c.Ports {
				port := flowrecord.Port{Protocol: string(declared.Protocol), Port: uint16(declared.ContainerPort)}
				if port.Protocol == "" {
					port.Protocol = string(corev1.ProtocolTCP)
				}
				if !slices.Contains(w.Ports, port) {
					w.Ports = append(w.Ports, port)
				}
			}
		}
	}
	return list
}
