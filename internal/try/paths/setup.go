package paths

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/model"
	"towtank/scenarios/lang"
)

// StartPods adds the given Pods, which the input manifests do not contain, to the simulation. Each Pod goes to the node
// with the fewest Pods, and missing namespaces are created. StartPods then rebuilds c.Cluster.
func (c *Dialler) StartPods(pods ...*model.AssumedPod) {
	count := map[string]int{}
	for _, p := range c.Cluster.EveryPod {
		count[p.Node]++
	}
	var objects []any
	there := maps.Clone(c.Cluster.Namespaces)
	for _, n := range pods {
		if there[n.Namespace] == nil {
			there[n.Namespace] = labels.Merge(n.NamespaceLabels, nil)
			objects = append(objects, map[string]any{"apiVersion": "v1", "kind": "Namespace",
				"metadata": map[string]any{"name": n.Namespace, "labels": there[n.Namespace]}})
		}
		node := c.Nodes[0].Name()
		for _, other := range c.Nodes {
			if count[other.Name()] < count[node] {
				node = other.Name()
			}
		}
		count[node]++
		objects = append(objects, n.Manifest(node))
		c.Cluster.Assumed[n.Key()] = n
	}
	c.Apply("assumed.yaml", objects...)
	c.Read(c.Cluster.Source)
	for _, n := range pods {
		if p := c.Cluster.Pods[n.Key()]; p == nil || len(p.Addresses) == 0 {
			c.Facts.NotAssumed++
		}
	}
}

// Do runs a scenario step in the simulation, and appends the step to c.Facts.Setup. The given files are the manifests
// that the step may apply. The first error is kept in c.Err.
func (c *Dialler) Do(step lang.Step, files ...lang.Manifest) {
	var err error
	if host, ok := step.(lang.Host); ok && c.World.Node(host.Node.Name) != nil {
		// Bypass the runner, which would read the whole node before and after the step, for audits that are not run
		// here.
		_, err = c.World.Node(host.Node.Name).Netns().Exec(host.Text)
	} else {
		err = c.live.Do(lang.Line{Step: step}, files...)
	}
	c.Err = cmp.Or(c.Err, err)
	c.Facts.Setup = append(c.Facts.Setup, step)
}

// Apply applies objects to the simulation as a manifest file with the given name, and waits for the cluster to settle.
func (c *Dialler) Apply(name string, objects ...any) {
	file := lang.Manifest{Name: name}
	for _, o := range objects {
		text, _ := json.Marshal(o) // it is plain data
		file.Data = fmt.Appendf(file.Data, "---\n%s\n", text)
	}
	c.Facts.Files = append(c.Facts.Files, file)
	c.Do(lang.Apply{File: name}, file)
	c.Do(lang.Settle{})
}
