package bundle

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"towtank/agent/boundary"
	"towtank/agent/inspect/snapshot"
	"towtank/agent/pipeline"
	"towtank/agent/pods/podinterface"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/internal/try/plan"
	"towtank/lib/version"
	"towtank/scenarios/lang"
	"towtank/sim/dryrun"
)

// apiObjects holds the API objects of a cluster, decoded into the types that the agent uses. Pods has the Pods of all
// nodes.
type apiObjects dryrun.Objects

func (a *apiObjects) add(kind string, data []byte) error {
	switch kind {
	case boundary.KindService:
		return decodeInto(&a.Services, data)
	case boundary.KindEndpointSlice:
		return decodeInto(&a.Slices, data)
	case boundary.KindNode:
		return decodeInto(&a.Nodes, data)
	case boundary.KindPod:
		return decodeInto(&a.Pods, data)
	case boundary.KindNamespace:
		return decodeInto(&a.Namespaces, data)
	case boundary.KindEgress:
		return decodeInto(&a.Egresses, data)
	case boundary.KindEgressGroup:
		return decodeInto(&a.EgressGroups, data)
	case boundary.KindExternalIPPool:
		return decodeInto(&a.Pools, data)
	case boundary.KindIPPool:
		return decodeInto(&a.IPPools, data)
	case boundary.KindNetworkPolicy:
		return decodeInto(&a.NetworkPolicies, data)
	case boundary.KindClusterNetworkPolicy:
		return decodeInto(&a.ClusterPolicies, data)
	}
	return nil
}

// decodeInto decodes the JSON of a Kubernetes object, and stores the object in the given map. The key is
// "namespace/name", or "name" for a cluster-scoped object.
func decodeInto[T any, P interface {
	*T
	metav1.Object
}](into *map[string]P, data []byte) error {
	o := P(new(T))
	if *into == nil {
		*into = map[string]P{}
	}
	err := json.Unmarshal(data, o)
	(*into)[strings.TrimPrefix(o.GetNamespace()+"/"+o.GetName(), "/")] = o
	return err
}

// parsedNode is the state that a node's agent reported, with the node's datapath objects (OpenFlow flows, OVS ports,
// routes and so on) parsed from text. The objects are grouped by whether they are on the switch or on the host, and by
// whether they belong to the agent.
type parsedNode struct {
	snapshot.Node
	onSwitch, onHost []datapath.Object // the objects that an agent treats as its own
	foreign          []*openflow.Flow
	sandboxes        []*ovsdb.Port
}

// These are keys in the external_ids of a Pod's OVS port. They identify the container, the interface and the Pod.
// Agents of all releases write them.
const (
	idContainer = "towtank-container-id"
	idIfname    = "towtank-ifname"
	idNamespace = "towtank-namespace"
	idPod       = "towtank-pod"
)

func podOf(p *ovsdb.Port) string { return p.ExternalID(idNamespace) + "/" + p.ExternalID(idPod) }

func parseNode(data []byte) (*parsedNode, error) {
	n := &parsedNode{}
	if err := json.Unmarshal(data, &n.Node); err != nil {
		return nil, err
	}
	n.applyReleaseDefaults()
	for _, text := range n.Objects {
		o, err := text.Parse()
		if err != nil {
			n.Unreadable = append(n.Unreadable, fmt.Sprintf("%s %s", text.Kind, text.Text))
			continue
		}
		flow, _ := o.(*openflow.Flow)
		switch port, _ := o.(*ovsdb.Port); {
		case datapath.OnHost(o.Kind()):
			n.onHost = append(n.onHost, o)
		case port != nil && !port.Ours(), flow != nil && isLearnedFlow(flow):
		case flow != nil && !openflow.OurCookie(flow.Cookie()):
			n.foreign = append(n.foreign, flow)
		case port != nil && port.ExternalID(idContainer) != "":
			n.sandboxes = append(n.sandboxes, port)
			fallthrough
		default:
			n.onSwitch = append(n.onSwitch, o)
		}
	}
	return n, n.Config.Validate()
}

// isLearnedFlow reports whether the switch itself added the OpenFlow flow f, to remember a client's endpoint for
// session affinity. Such a flow is in the affinity table and has a timeout.
func isLearnedFlow(f *openflow.Flow) bool {
	return f.Table() == pipeline.TableAffinity && f.IdleTimeout()|f.HardTimeout() != 0
}

// Compare returns the differences between a node's actual state and the state that its agent should install for the
// given API objects. The parameter snapshot is the JSON of a snapshot.Node.
//
// Compare first removes the fields that may hold secrets from the objects, in place. The result is therefore the same
// as for a support bundle.
func Compare(objects []*unstructured.Unstructured, snapshot []byte) ([]plan.Difference, error) {
	cluster := &apiObjects{}
	for _, o := range objects {
		if err := cluster.add(o.GetKind(), redactedJSON(o)); err != nil {
			return nil, err
		}
	}
	n, err := parseNode(snapshot)
	if err != nil {
		return nil, err
	}
	return n.compare(cluster)
}

// compare returns the differences between what is installed on the node (flows, ports, routes and so on) and what its
// agent should install for the API objects a.
//
// To find the desired state, compare simulates a restart of the agent without changing anything. A restarted agent
// reads port numbers, addresses and marks from the node, so these values do not cause differences.
func (n *parsedNode) compare(a *apiObjects) ([]plan.Difference, error) {
	name := n.Config.NodeName
	cfg := n.Config
	objects := dryrun.Objects(*a)
	objects.Peers = a.Pods
	objects.Pods = maps.Clone(a.Pods)
	maps.DeleteFunc(objects.Pods, func(_ string, p *corev1.Pod) bool { return p.Spec.NodeName != name })
	ops, err := dryrun.Restart(dryrun.Node{
		Config: &cfg, Features: n.Features, Now: func() time.Time { return time.Time{} }, Switch: n.onSwitch,
		Host: n.onHost, Facts: n.Facts, Objects: objects, Members: n.Members,
	})
	if err != nil {
		return nil, err
	}
	// The dry run may write an object several times. Only the last write counts.
	last := map[datapath.Key]datapath.Op{}
	for _, op := range ops {
		last[op.Key()] = op
	}
	actual := map[datapath.Key]datapath.Object{}
	for _, o := range slices.Concat(n.onSwitch, n.onHost) {
		actual[o.Key()] = o
	}
	for _, f := range n.foreign {
		if _, replaces := last[f.Key()]; !replaces {
			last[f.Key()] = datapath.Op{Old: f}
		}
		actual[f.Key()] = f
	}
	var out []plan.Difference
	for key, op := range last {
		if !datapath.IsEffect(key.Kind) && !datapath.Equal(actual[key], op.New) {
			out = append(out, plan.Difference{Node: name, Actual: actual[key], Desired: op.New,
				OwnerID: n.owner(op.Units), Release: n.otherRelease()})
		}
	}
	slices.SortFunc(out, func(x, y plan.Difference) int { // groups before the flows that refer to them
		a := x.Object().Key()
		b := y.Object().Key()
		return cmp.Or(datapath.Rank(a.Kind)-datapath.Rank(b.Kind), a.Compare(b))
	})
	return out, nil
}

// detachedPods returns the running Pods of the node that have no port with a link, sorted by namespace and name.
func (n *parsedNode) detachedPods(a *apiObjects) (out []plan.DetachedPod) {
	hasLink := map[string]bool{}
	for _, l := range n.Links {
		hasLink[l.Name] = true
	}
	isAttached := map[string]bool{}
	for _, p := range n.sandboxes {
		if p.ExternalID(idIfname) == boundary.FirstInterface && hasLink[p.Name()] {
			isAttached[podOf(p)] = true
		}
	}
	for key, pod := range a.Pods {
		if pod.Spec.NodeName == n.Config.NodeName && podinterface.IsExpected(pod) && !isAttached[key] {
			ref := lang.PodRef{Namespace: pod.Namespace, Name: pod.Name}
			out = append(out, plan.DetachedPod{Pod: ref, Node: pod.Spec.NodeName})
		}
	}
	slices.SortFunc(out, func(x, y plan.DetachedPod) int { return strings.Compare(x.Pod.String(), y.Pod.String()) })
	return out
}

// otherRelease returns the release of the node's agent, or "" if it is the same as this program's release.
func (n *parsedNode) otherRelease() string {
	if release, _, _ := strings.Cut(n.Version, "+"); release != version.Release {
		return cmp.Or(release, "unknown")
	}
	return ""
}

// owner describes what a flow or another datapath object was installed for, such as "Service default/web", "Egress IP
// 192.0.2.1" or "the policies".
//
// The parameter units names the units that contain the object. A unit is a set of objects that the agent installs for
// one purpose, such as one Service port. Only units[0] is used. The result is "" if units is empty, or if the unit is
// the node's basic setup (unit.Host). For a unit without a better description, the result is the unit's name.
func (n *parsedNode) owner(units []string) string {
	if len(units) == 0 {
		return ""
	}
	switch kind, key := unit.Split(units[0]); kind {
	case unit.Host.Kind:
		return ""
	case unit.Sandbox.Kind:
		for _, p := range n.sandboxes {
			if strings.HasPrefix(key, p.ExternalID(idContainer)+"/") {
				return "Pod " + podOf(p)
			}
		}
	case unit.ServicePort.Kind:
		service, _, _ := strings.Cut(key, ":")
		return "Service " + service
	case unit.EgressIP.Kind:
		return "Egress IP " + key
	case unit.PolicyRule.Kind:
		return strings.Replace(key[:max(0, strings.LastIndexByte(key, '/'))], "/", " ", 1)
	default:
		if kind.Owner != "" {
			return kind.Owner + " " + key
		} else if kind.Guard {
			return "the policies"
		}
	}
	return units[0]
}
