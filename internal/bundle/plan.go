package bundle

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/internal/plain"
	"towtank/internal/plan"
	"towtank/internal/reach"
	"towtank/internal/reader"
	"towtank/internal/version"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kubelet"
)

// Plan lays out the cluster of a bundle, with more manifests applied to it. Its Pods have the containers and port
// numbers of the real ones, so a flow of a real switch means the same in the simulated one.
func (b *Bundle) Plan(namespace string, more ...lang.Manifest) (*plan.Plan, error) {
	objects, cluster, err := b.parse()
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", b.Name, objectsFile, err)
	}
	var real plan.Real
	var assumed []string
	warnings := slices.Sorted(slices.Values(b.problems))
	notes := map[string]map[string]string{} // annotations, by kind and key
	versions := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(b.nodes)) {
		n, err := parseNode(b.nodes[name])
		var found []plan.Difference
		if err == nil {
			found, err = n.compare(cluster)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %s: %w", b.Name, nodeFile(name, snapshotName), err)
		}
		if real.Compared == nil {
			real.Settings, real.Datapath, assumed = settings(n)
			warnings = append(warnings, hiddenNodes(cluster, &n.Config)...)
		}
		real.Compared, real.Differences = append(real.Compared, name), append(real.Differences, found...)
		for _, text := range n.Unreadable {
			warnings = append(warnings, plain.Line(name+" has what is neither understood nor simulated: "+text))
		}
		if release, _, _ := strings.Cut(n.Version, "+"); release != version.Release {
			versions[release] = append(versions[release], name)
		}
		n.identify(notes)
	}
	for _, release := range slices.Sorted(maps.Keys(versions)) {
		warnings = append(warnings, plain.Line(fmt.Sprintf("%s runs release %s, and is compared with what %s writes",
			strings.Join(versions[release], ", "), release, version.Release)))
	}
	file := lang.Manifest{Name: b.Name, Data: annotated(objects, notes)}
	real.Doubts = warnings
	p, err := plan.OfReal(real, namespace, append([]lang.Manifest{file}, more...)...)
	if err != nil {
		return nil, err
	}
	p.Assumed = append(assumed, p.Assumed...)
	return p, reach.Imitate(p)
}

func (b *Bundle) parse() (objects []unstructured.Unstructured, cluster *api, err error) {
	if len(b.objects) > reader.MaxBytes {
		return nil, nil, reader.ErrTooLarge
	}
	var list struct{ Items []json.RawMessage }
	if err := json.Unmarshal(b.objects, &list); err != nil {
		return nil, nil, err
	}
	objects, cluster = make([]unstructured.Unstructured, len(list.Items)), &api{}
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

// identify adds the annotations by which the simulated node gets the containers and port numbers of this one.
func (n *node) identify(notes map[string]map[string]string) {
	var numbers []string
	for _, p := range n.sandboxes {
		if p.ExternalID(idIfname) == boundary.FirstInterface {
			notes["Pod "+podOf(p)] = map[string]string{kubelet.ContainerAnnotation: p.ExternalID(idContainer)}
		}
	}
	for _, p := range n.Ports {
		numbers = append(numbers, fmt.Sprintf("%s=%d", p.Name, p.OFPort))
	}
	notes["Node "+n.Config.NodeName] = map[string]string{sim.PortsAnnotation: strings.Join(numbers, ",")}
}

func annotated(objects []unstructured.Unstructured, notes map[string]map[string]string) []byte {
	var items [][]byte
	for i := range objects {
		o := &objects[i]
		if o.GetKind() == boundary.KindEgressGroup { // the simulated controller makes them anew
			continue
		}
		if more := notes[idOf(o)]; more != nil {
			maps.Copy(more, o.GetAnnotations())
			o.SetAnnotations(more)
		}
		data, _ := json.Marshal(o.Object) // it came from JSON
		items = append(items, data)
	}
	return asList(items)
}

// settings returns those of a node as options, and what the tank cannot have of them.
func settings(n *node) (options []lang.Setting, datapath string, assumed []string) {
	c := &n.Config
	set := func(key, value, usual string) {
		if value != usual && value != "" {
			options = append(options, lang.Setting{Key: key, Value: value})
		}
	}
	set("traffic", string(c.Traffic), string(config.Encap))
	set("tunnel", c.Tunnel, "geneve")
	set("networkPolicy", c.NetworkPolicy, config.PolicyEnforce)
	set("membership", c.Membership, config.MembershipLocal)
	set("loadBalancerMode", c.LoadBalancerMode, "nat")
	set("proxyLoadBalancerIPs", fmt.Sprint(c.ProxyLoadBalancerIPs), "true")
	set("maxEgressIPsPerNode", fmt.Sprint(c.MaxEgressIPsPerNode), "255")
	set("exceptCIDRs", joined(c.ExceptCIDRs), "")
	set("nodePortAddresses", joined(c.NodePortAddresses), "")
	if !c.ProxyAll {
		assumed = append(assumed, "kube-proxy serves node ports and external IPs as the agent does with proxyAll")
	}
	if len(c.SkipServices) > 0 {
		assumed = append(assumed,
			plain.Line("kube-proxy serves "+strings.Join(c.SkipServices, ", ")+" as the agent would"))
	}
	if datapath = lang.Userspace; n.Features.Datapath == "system" {
		datapath = lang.Kernel
	}
	return options, datapath, assumed
}

func joined(list []netip.Prefix) string {
	var texts []string
	for _, p := range list {
		texts = append(texts, p.String())
	}
	return strings.Join(texts, ",")
}

// hiddenNodes warns of machines that the setting serviceCIDRs hides: the tank chooses a network of its own.
func hiddenNodes(cluster *api, c *config.Config) (out []string) {
	for _, name := range slices.Sorted(maps.Keys(cluster.Nodes)) {
		for _, a := range cluster.Nodes[name].Status.Addresses {
			ip, _ := netip.ParseAddr(a.Address)
			if i := slices.IndexFunc(c.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }); i >= 0 {
				return []string{plain.Line(fmt.Sprintf("the agents' serviceCIDRs have %s, in which Node %s is: Pods do "+
					"not reach it (not simulated)", c.ServiceCIDRs[i], name))}
			}
		}
	}
	return nil
}
