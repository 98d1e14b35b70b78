package plan

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// smallInputLimit is the largest number of Pods in a cluster that counts as small. A small cluster's workloads and
// Services are applied together. In a larger cluster, Services are applied after the Pods are running, so that each
// starting Pod does not cause an update on every node.
const smallInputLimit = 100

// verbatimText decides whether the scenario can contain the user's original YAML, with its comments, instead of
// generated YAML. It takes a snapshot of the objects, and returns a function to call after planning. That function
// returns the original YAML if all of the following hold, and nil otherwise:
//   - The input is one small file, and reading it produced no finding.
//   - Planning has changed no object.
//   - The objects can be applied in the order of the file.
func (p *Plan) verbatimText(files []lang.Manifest) func() []byte {
	text := func(list []*untyped.Object) []byte {
		var all []untyped.Fields
		for _, o := range list {
			all = append(all, o.Fields)
		}
		data, _ := json.Marshal(all) // they came from JSON
		return data
	}
	if len(files) > 1 || len(p.all) > smallInputLimit || len(p.Findings)+len(p.Real.NamespaceLabels) > 0 ||
		slices.ContainsFunc(p.all, func(o *untyped.Object) bool { return o.Manifest.InList }) {
		return func() []byte { return nil }
	}
	before := text(p.all)
	return func() []byte {
		if !bytes.Equal(before, text(p.kept)) || slices.ContainsFunc(p.kept, func(o *untyped.Object) bool {
			return requestsFixedAddress(o) || (o.Pod() == nil &&
				!o.Is(kube.KindService, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy))
		}) || len(manifest.Read(files[0].Data).Objects) != len(p.all) {
			return nil
		}
		return append(bytes.Clone(bytes.TrimSpace(manifest.Text(files[0].Data))), '\n')
	}
}

// requestsFixedAddress reports whether o requests a specific IP or node port. Such an object must be applied early, or
// the value could be allocated to another object.
func requestsFixedAddress(o *untyped.Object) bool {
	return len(clusterIPs(o))+len(nodePortsOf(o)) > 0 ||
		o.Text("metadata", "annotations", kubelet.AddressesAnnotation) != "" ||
		o.Text("spec", "egressIP")+o.Text("spec", "loadBalancerIP") != "" || len(o.List("spec", "egressIPs")) > 0
}

// writeScenario generates the scenario, a script that builds the simulated cluster, and stores it in p.File. The
// argument name is the scenario's file name. The argument originalText is the user's YAML, or nil. If it is not nil and
// the scenario applies only one manifest file, that file contains originalText instead of generated YAML.
func (p *Plan) writeScenario(name string, originalText []byte) {
	f := &lang.File{Name: name}
	p.File = f
	comment := func(text string) {
		f.Lines = append(f.Lines, lang.Line{Number: len(f.Lines) + 1, Comment: "# " + text})
	}
	do := func(s lang.Step) { f.Lines = append(f.Lines, lang.Line{Number: len(f.Lines) + 1, Step: s}) }
	apply := func(file string, list []*untyped.Object) {
		if len(list) > 0 {
			f.Files = append(f.Files, lang.Manifest{Name: file, Data: p.marshal(list)})
			do(lang.Apply{File: file})
		}
	}
	// start applies Pods and workloads, and waits for them to come up.
	start := func(name string, list []*untyped.Object) {
		for i, wave := range p.waves(list) {
			file := name + ".yaml"
			if i > 0 {
				file = fmt.Sprint(name, "-", i+1, ".yaml")
			}
			apply(file, wave)
			do(lang.Settle{})
		}
	}
	comment("Generated from manifests. Every Pod answers on the ports that it declares.")
	if p.omitsPodOwners {
		comment("The Pods are those of the manifests. Their Deployments and other owners are left out, so " +
			"deleted Pods are not recreated.")
	}
	for _, what := range p.Omitted {
		comment("Left out: " + what + ".")
	}
	for _, what := range p.Assumptions {
		comment("Assumed: " + what + ".")
	}

	nodes, addressed, workloads, rest := p.stages()
	if len(nodes) > 0 || slices.ContainsFunc(p.networks, func(n lang.Network) bool { return !n.RunsOnRealNodes() }) ||
		slices.ContainsFunc(p.options, func(s lang.Setting) bool {
			return s.Key == "nodePortRange" ||
				s.Key == "onLink"
		}) {
		do(lang.BackendList{Names: []string{"sim", "ovsdummy"}}) // real nodes have their own addresses and ports
	}
	if len(p.options) > 0 {
		do(lang.Option{Settings: p.options})
	}
	// Towtank's manifests use the kernel datapath. The option applies only to the backend sim; other backends use their
	// own datapath.
	do(lang.Option{Settings: []lang.Setting{{Key: "datapath", Value: cmp.Or(p.Real.Datapath, lang.Kernel)}}})
	f.Lines[len(f.Lines)-1].Only = []string{"sim"}
	apply("nodes.yaml", nodes)
	var names []string
	for _, n := range p.nodes {
		names = append(names, n.name)
	}
	do(lang.Nodes{Names: names})
	for _, n := range p.networks {
		do(n)
	}
	do(p.externalHost)
	for _, step := range p.staticAddresses {
		do(step)
	}
	namespaceExists := map[string]bool{"": true, "default": true, "kube-system": true}
	for _, o := range p.kept {
		if !namespaceExists[o.Namespace] && p.byID["Namespace "+o.Namespace] == nil &&
			len(validation.IsDNS1123Label(o.Namespace)) == 0 {
			do(lang.Namespace{Name: o.Namespace})
		}
		namespaceExists[o.Namespace] = true
	}
	start("pods", addressed)
	states := func() {
		for _, s := range p.podStateSteps {
			do(s)
		}
	}
	start("workloads", workloads)
	if len(workloads) > 0 {
		states()
	}
	if len(p.holderStatuses) > 0 && len(addressed)+len(workloads) == 0 {
		do(lang.Settle{}) // an address stays on its holder only if the agents already hear each other
	}
	unallocated, rest := p.splitOffUnallocated(rest)
	older, rest := splitOffOlderEgresses(rest)
	for i, batch := range older {
		apply(fmt.Sprint("egresses-", i+1, ".yaml"), batch)
		do(lang.Advance{Duration: time.Second})
	}
	apply("pasted.yaml", rest)
	if originalText != nil && len(f.Files) == 1 {
		f.Files[0].Data = originalText
	}
	do(lang.Settle{})
	if len(workloads) == 0 && len(p.podStateSteps) > 0 {
		states()
		do(lang.Settle{})
	}
	if len(unallocated) > 0 {
		comment("In the cluster, no controller has allocated the addresses of these objects.")
		do(lang.Agent{Node: lang.NodeRef{Name: lang.Controller}, Op: "stop"})
		apply("unallocated.yaml", unallocated)
		do(lang.Settle{})
	}
	for _, step := range p.detachSteps() {
		do(step)
	}
	for _, step := range p.powerOffSteps(f.Options("sim").MemberTimeout) {
		do(step)
	}
	if err := f.Check(); err != nil {
		p.errs = append(p.errs, err)
	}
}

// stages splits the simulated cluster's objects into four groups, and returns them in the order in which they are
// applied:
//   - nodes: the Nodes.
//   - addressed: the Namespaces, the IP pools, and the Pods with fixed IPs. These Pods must get their IPs before other
//     Pods start.
//   - workloads: the remaining Pods, and the workloads.
//   - rest: everything else, such as Services and policies.
//
// The group "addressed" is merged into "workloads" if no Pod has a fixed IP, or if "workloads" is empty. In a cluster
// of at most smallInputLimit Pods, "workloads" is then merged into "rest".
func (p *Plan) stages() (nodes, addressed, workloads, rest []*untyped.Object) {
	rank := map[*untyped.Object]int{}
	for _, o := range p.kept {
		rank[o] = 2*slices.Index(untyped.SimulatedKinds, kube.Kind(o.Kind)) + 1
		if requestsFixedAddress(o) {
			rank[o]--
		}
	}
	list := slices.Clone(p.kept)
	slices.SortStableFunc(list, func(a, b *untyped.Object) int { return cmp.Compare(rank[a], rank[b]) })
	for _, o := range list {
		switch {
		case o.Is(kube.KindNode):
			nodes = append(nodes, o)
		case o.Is(kube.KindNamespace, kube.KindExternalIPPool, kube.KindIPPool),
			o.Is(kube.KindPod) && requestsFixedAddress(o):
			addressed = append(addressed, o)
		case o.Pod() != nil:
			workloads = append(workloads, o)
		default:
			rest = append(rest, o)
		}
	}
	if len(workloads) == 0 || !slices.ContainsFunc(addressed, requestsFixedAddress) {
		addressed, workloads = nil, append(addressed, workloads...)
	}
	if p.podCount <= smallInputLimit {
		workloads, rest = nil, append(workloads, rest...)
	}
	return nodes, addressed, workloads, rest
}

// waves splits a list of objects into batches that are started one after the other. There are several batches only in a
// cluster that was shrunk to fewer nodes and Pods (see NewFolded), where a node may have hundreds of Pods. Starting all
// of them at once would be slow, because an agent revisits every starting Pod whenever one of them makes progress.
func (p *Plan) waves(list []*untyped.Object) (out [][]*untyped.Object) {
	const podsPerNode = 16
	room := 0
	for _, o := range list {
		if len(out) == 0 || (room <= 0 && p.folded) {
			out = append(out, nil)
			room = podsPerNode * len(p.nodes)
		}
		out[len(out)-1] = append(out[len(out)-1], o)
		if o.Pod() != nil {
			room -= o.Replicas()
		}
	}
	return out
}

func (p *Plan) marshal(list []*untyped.Object) []byte {
	var out []byte
	for i, o := range list {
		data, _ := json.Marshal(o.Fields) // they came from JSON
		data = append(data, '\n')
		// YAML is easier to read than JSON, but takes ten times as long and cannot represent every character.
		if len(list) <= 10*smallInputLimit && !p.folded {
			if text, err := yaml.JSONToYAML(data); err == nil {
				data = text
			}
		}
		if i > 0 {
			out = append(out, "---\n"...)
		}
		out = append(out, data...)
	}
	return out
}
