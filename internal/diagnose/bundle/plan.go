package bundle

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/lib/escape"
	"towtank/lib/manifest"
	"towtank/lib/version"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kubelet"
)

// Plan returns a description of how to rebuild the bundle's cluster in the simulator. The manifests in more are applied
// on top of the bundle's objects. Objects without a namespace are put into the given namespace, or into "default" if
// the argument is empty.
//
// The simulated Pods get the container IDs and OVS port numbers of the real Pods, so an OpenFlow flow from a real
// switch has the same meaning in the simulated switch.
func (b *Bundle) Plan(namespace string, more ...lang.Manifest) (*plan.Plan, error) {
	objects, cluster, err := b.parse()
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", b.Name, objectsFile, err)
	}
	real := plan.Real{Warnings: slices.Sorted(slices.Values(b.problems)), AllPolicies: true, Mode: b.Mode}
	doubt := func(format string, a ...any) {
		real.Warnings = append(real.Warnings, escape.Line(fmt.Sprintf(format, a...)))
	}
	var running *config.Config                            // of the first node that was read
	annotationsByObject := map[string]map[string]string{} // by kind and key, as returned by idOf
	versions := map[string][]string{}
	alive := liveness{isUp: map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(b.snapshotByNode)) {
		alive.isUp[name] = true
		n, err := parseNode(b.snapshotByNode[name])
		var found []plan.Difference
		if err == nil {
			found, err = n.compare(cluster)
		}
		if err != nil {
			doubt("Node %s was not compared: %s: %v", name, nodeFile(name, snapshotFile), err)
			continue
		}
		if real.Compared == nil {
			running = &n.Config
			real.Datapath = lang.Userspace
			if n.Features.Datapath == modes.KernelDatapath {
				real.Datapath = lang.Kernel
			}
		}
		alive.add(n)
		real.Compared = append(real.Compared, name)
		real.Differences = append(real.Differences, found...)
		real.Detached = append(real.Detached, n.detachedPods(cluster)...)
		if n.Config.NetworkPolicy != config.PolicyEnforce {
			real.NotEnforcing = append(real.NotEnforcing, name)
		}
		for _, text := range n.Unreadable {
			doubt("%s has what is neither understood nor simulated: %s", name, text)
		}
		if release := n.otherRelease(); release != "" {
			versions[release] = append(versions[release], name)
		}
		for _, o := range n.onSwitch {
			if r, ok := pipeline.RememberedIn(o); ok {
				real.Answers = append(real.Answers, plan.DNSAnswer{Client: r.Client, Server: r.Server, Name: r.Name})
			}
		}
		n.addIdentityAnnotations(annotationsByObject)
		isIPVS := func(l datapath.LinkEvent) bool { return l.Name == "kube-ipvs0" }
		real.IPVS = real.IPVS || slices.ContainsFunc(n.Links, isIPVS)
	}
	for _, release := range slices.Sorted(maps.Keys(versions)) {
		doubt("%s runs release %s, and is compared with what %s writes", strings.Join(versions[release], ", "), release,
			version.Release)
	}
	b.dropUnconfirmed(&real)
	real.Down = alive.downNodes(cluster)
	real.Unread = slices.DeleteFunc(slices.Sorted(maps.Keys(cluster.Nodes)), func(name string) bool {
		isNode := func(d plan.DownNode) bool { return d.Name == name }
		return slices.Contains(real.Compared, name) || slices.ContainsFunc(real.Down, isNode)
	})
	if b.Mode.Simulate == plan.EnforceAlways {
		real.Differences = nil
	}
	settings, ignored := b.agentSettings(running)
	if len(real.NotEnforcing) == len(real.Compared) {
		real.NotEnforcing = nil
	} else { // some nodes enforce policies, as during a rollout of the setting
		settings.NetworkPolicy = config.PolicyEnforce
	}
	if settings == nil {
		doubt("the agents' settings were not read: they are taken to be those of the manifests")
		real.KubeProxy = true
	} else {
		real.Settings = settings
		real.KubeProxy = !settings.ProxyAll
		serviceCIDRs := settings.ServiceCIDRs
		if running != nil {
			serviceCIDRs = running.ServiceCIDRs
		}
		real.Warnings = append(real.Warnings, hiddenNodeWarnings(cluster, serviceCIDRs)...)
	}
	if running == nil && len(ignored) > 0 {
		doubt("these settings of the agents are unknown or invalid, and were not read: %s", strings.Join(ignored, ", "))
	}
	stale := cluster.staleSlices()
	real.Warnings = append(real.Warnings, slices.Sorted(maps.Values(stale))...)
	file := lang.Manifest{Name: b.Name, Data: simulationManifest(objects, annotationsByObject, stale)}
	p, err := plan.NewForReal(real, namespace, append([]lang.Manifest{file}, more...)...)
	if err != nil {
		return nil, err
	}
	if running != nil && len(ignored) > 0 {
		const format = "these settings in the agents' ConfigMap are unknown or invalid, and have no effect: %s"
		p.Assumptions = append(p.Assumptions, escape.Line(fmt.Sprintf(format, strings.Join(ignored, ", "))))
	}
	return p, reach.SimulateRealDifferences(p)
}

func (b *Bundle) parse() (objects []unstructured.Unstructured, cluster *apiObjects, err error) {
	if len(b.objects) > manifest.MaxBytes {
		return nil, nil, manifest.ErrTooLarge
	}
	var list struct{ Items []json.RawMessage }
	if err := json.Unmarshal(b.objects, &list); err != nil {
		return nil, nil, err
	}
	objects = make([]unstructured.Unstructured, len(list.Items))
	cluster = &apiObjects{}
	for i, data := range list.Items {
		o := &objects[i]
		if err := json.Unmarshal(data, &o.Object); err != nil {
			return nil, nil, fmt.Errorf("items[%d]: %w", i, err)
		}
		if err := cluster.add(o.GetKind(), data); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", idOf(o), err)
		}
	}
	return objects, cluster, nil
}

func idOf(o *unstructured.Unstructured) string {
	return o.GetKind() + " " + strings.TrimPrefix(o.GetNamespace()+"/"+o.GetName(), "/")
}

// addIdentityAnnotations adds entries for the real node n and its Pods to the map annotationsByObject, whose keys are
// "Node NAME" and "Pod NAMESPACE/NAME". The annotations in these entries make the simulator use the same container IDs
// and OVS port numbers as the real node.
func (n *parsedNode) addIdentityAnnotations(annotationsByObject map[string]map[string]string) {
	var numbers []string
	for _, p := range n.sandboxes {
		if p.ExternalID(idIfname) == boundary.FirstInterface {
			containerID := p.ExternalID(idContainer)
			annotationsByObject["Pod "+podOf(p)] = map[string]string{kubelet.ContainerAnnotation: containerID}
		}
	}
	for _, p := range n.Ports {
		numbers = append(numbers, fmt.Sprintf("%s=%d", p.Name, p.OFPort))
	}
	annotationsByObject["Node "+n.Config.NodeName] = map[string]string{sim.PortsAnnotation: strings.Join(numbers, ",")}
}

// simulationManifest returns the given objects as a JSON List for the simulator. It adds annotations from the map
// annotationsByObject, whose keys are results of idOf. It omits EgressGroups, because the simulated Towtank controller
// creates them again.
//
// The map staleServices has an entry, by "namespace/name", for each Service whose EndpointSlices are out of date.
// simulationManifest removes the selector of these Services, so that the simulator keeps their real EndpointSlices. The
// given objects are changed in place.
func simulationManifest(objects []unstructured.Unstructured, annotationsByObject map[string]map[string]string,
	staleServices map[string]string) []byte {
	var items [][]byte
	for i := range objects {
		o := &objects[i]
		if o.GetKind() == boundary.KindEgressGroup { // the simulated controller recreates them
			continue
		}
		if key, isService := strings.CutPrefix(idOf(o), "Service "); isService && staleServices[key] != "" {
			unstructured.RemoveNestedField(o.Object, "spec", "selector")
		}
		if more := annotationsByObject[idOf(o)]; more != nil {
			maps.Copy(more, o.GetAnnotations())
			o.SetAnnotations(more)
		}
		data, _ := json.Marshal(o.Object) // it came from JSON
		items = append(items, data)
	}
	return asList(items)
}
