package fuzz

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"towtank/scenarios/fuzz/fields"
	"towtank/sim"
)

const fieldStream randomStream = 190

const (
	// fieldsPerScene is the number of fields that a seed changes in each Scene.
	fieldsPerScene = 5
	// valuesPerField is the number of values that a field gets in turn. The first change may also touch other fields,
	// but the later ones change only this field.
	valuesPerField = 3
	// rowStride is the distance between the rows of Scene.Fields that a seed changes one after another. It is a prime,
	// so that every row gets its turn.
	rowStride = 101
)

// fieldWalk generates the steps of addFieldChanges.
type fieldWalk struct {
	*generator
	cluster fields.Cluster
	scenes  []*liveScene
}

// liveScene is a Scene whose objects exist in the scenario.
type liveScene struct {
	*fields.Scene
	objects []fields.Object // as they were last written
	changes []fieldChange   // the changes that are still to come
	probe   func(*liveScene, *fieldChange)
}

// fieldChange is one change of one object.
type fieldChange struct {
	field  *fields.Field
	index  int           // of the object in its liveScene
	object fields.Object // the new content
	step   string        // if it is set, this step makes the change
	// recreates is set if the object must be deleted first.
	recreates bool
	// undoes is set if the change only restores the object, and so needs no settle of its own.
	undoes bool
}

// addFieldChanges may create the objects of the Scenes in package fields, and change some of their fields. After each
// change, the cluster settles, and probes test the connections that the changed objects concern. Consecutive seeds
// take different rows of the table. Finally the objects are deleted.
//
// It runs before the first round, because a settle is cheap while the cluster has few objects.
func (g *generator) addFieldChanges() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(fieldStream)<<32))
	isExcluded := g.cfg.NoFieldChanges || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile
	if isExcluded || g.usesAntrea || g.chance(30) {
		return
	}
	begin := len(g.lines)
	w := &fieldWalk{generator: g, cluster: g.chooseFieldCluster()}
	w.createObjects()
	w.startFlows()
	for range fieldsPerScene * valuesPerField {
		w.changeFields()
	}
	w.deleteObjects()
	g.hasFieldChanges = true
	g.roundsEnd = len(g.lines) + (g.roundsEnd-begin)*2/3
}

// addOptional calls add, which may append a scripted sequence. A seed with field changes leaves out half of these
// sequences, and a third of its rounds, so that it costs about as much as any other seed.
func (g *generator) addOptional(add func()) {
	g.optionalCount++
	coin := rand.New(rand.NewPCG(g.seed, uint64(fieldStream)<<32+g.optionalCount))
	if !g.hasFieldChanges || coin.IntN(2) == 0 {
		add()
	}
}

// chooseFieldCluster chooses the IP family and the nodes for the variables of the table.
func (g *generator) chooseFieldCluster() fields.Cluster {
	// firstServer is the offset of the first server's address in its node's Pod CIDR. That address fits into the
	// smallest Pod CIDR, and no Pod has it yet.
	const firstServer = 12
	c := fields.Cluster{DualStack: g.opts.IP == "dual"}
	c.IPv6 = g.opts.IP == "v6" || (c.DualStack && g.chance(40))
	order := g.rng.Perm(len(g.nodes))
	for i := range c.Nodes {
		k := order[i%len(order)]
		n := &c.Nodes[i]
		n.Name = g.nodes[k]
		n.Address[0] = netip.MustParseAddr(fmt.Sprint("172.18.0.", 11+k))
		n.Address[1] = netip.MustParseAddr(fmt.Sprint("fd00:18::", 11+k))
		for family := range n.Server {
			cidr, err := sim.PodCIDR(k+1, g.opts.PodCIDRSize, family == 1)
			g.err = cmp.Or(g.err, err)
			n.Server[family] = cidr.Addr()
			for range firstServer + i {
				n.Server[family] = n.Server[family].Next()
			}
		}
	}
	return c
}

// addExpanded adds a step that may contain the variables of the table.
func (w *fieldWalk) addExpanded(format string, args ...any) {
	w.add("%s", w.cluster.Expand(fmt.Sprintf(format, args...)))
}

// addPod creates a Pod that the table does not change, and that serves TCP, UDP and SCTP. node is a, b or c.
func (w *fieldWalk) addPod(key, node, options string) {
	w.addExpanded("pod %s node=$node%s serve=8080/tcp,8080/udp,8080/sctp,9090/tcp side=%s %s", key,
		strings.ToUpper(node), node, options)
	w.addCleanup("pod-delete %s", key)
}

func (w *fieldWalk) createObjects() {
	w.addScene(fields.Pods, w.probeMember)
	for i, node := range []string{"a", "b", "c"} {
		server := w.cluster.Nodes[i].Server
		labels := "app=server"
		if node == "a" {
			labels += " second=yes"
		}
		w.addPod("fields/server-"+node, node, labels+" ip="+w.inFamilies(server[0].String(), server[1].String()))
	}
	w.addPod("fields/client-a", "a", "role=client")
	w.addPod("fields/client-b", "b", "role=client second=yes")
	w.addScene(fields.Services, w.probeService)
	if w.profileAllows(topicEgress) {
		w.addExpanded(fields.VLANStep)
		w.addScene(fields.Egresses, w.probeEgress)
	}
	if w.usesPolicies() {
		w.add("namespace fields-other stage=two")
		w.addPod("fields-other/visitor", "b", "")
		w.addPolicyScene(fields.Policies, "guarded", `guarded: "yes"`)
	}
	if w.usesClusterPolicies {
		w.addPolicyScene(fields.ClusterPolicies, "governed", "app: governed")
	}
	if w.usesIPPool {
		w.addScene(fields.IPPools, w.probePooledPod)
	}
	w.add("settle")
}

// addPolicyScene creates a Scene of policies, and the Pod with the given name and label that they select.
func (w *fieldWalk) addPolicyScene(scene *fields.Scene, name, label string) {
	w.tempObject("Pod", "fields/"+name, "labels: {"+label+"}", w.cluster.Expand(
		"spec: {nodeName: $nodeA, containers: [{name: main, image: main, ports: [{name: http, containerPort: 8080}, "+
			"{name: dns, containerPort: 8080, protocol: UDP}, {name: side, containerPort: 9090}]}]}"))
	w.addScene(scene, func(_ *liveScene, c *fieldChange) { w.probePolicy("fields/"+name, c.field) })
}

// addScene creates the objects of a Scene, and plans their changes.
func (w *fieldWalk) addScene(scene *fields.Scene, probe func(*liveScene, *fieldChange)) {
	s := &liveScene{Scene: scene, probe: probe}
	for _, manifest := range scene.Objects {
		s.objects = append(s.objects, w.cluster.Decode(manifest))
	}
	// Some fields start with a random value, so that a change meets different values of the other fields.
	for i := range scene.Fields {
		if f := &scene.Fields[i]; !f.Undone && len(f.Values) > 0 && w.chance(25) {
			index := w.chooseObject(s.objects, f)
			s.objects[index] = w.cluster.With(s.objects[index], f, pick(w.generator, f.Values...), w.anyElement())
		}
	}
	for i, o := range s.objects {
		if i > 0 && i == len(scene.Objects)-1 && w.chance(70) {
			w.add("advance 1s") // the last object is a rival, and should mostly be younger than the others
		}
		w.write(fields.Object{}, o)
	}
	planned := slices.Clone(s.objects)
	for _, i := range w.rng.Perm(fieldsPerScene) {
		turn := w.seed%(1<<variationShift)*fieldsPerScene + uint64(i)
		row := turn * rowStride % uint64(len(scene.Fields))
		s.changes = append(s.changes, w.planChanges(planned, &scene.Fields[row])...)
	}
	w.scenes = append(w.scenes, s)
}

// chooseObject returns the index of a random object that may get the values of the field f.
func (w *fieldWalk) chooseObject(objects []fields.Object, f *fields.Field) int {
	name := ""
	if len(f.Of) > 0 {
		name = pick(w.generator, f.Of...)
	}
	return slices.IndexFunc(objects, func(o fields.Object) bool {
		return o.Kind() == f.Kind && (name == "" || o.Name() == name)
	})
}

// anyElement returns a number that selects each element of a list of up to four with the same probability.
func (w *fieldWalk) anyElement() int { return w.rng.IntN(12) }

// planChanges returns the changes for the field f, and updates the object that they leave behind in objects.
func (w *fieldWalk) planChanges(objects []fields.Object, f *fields.Field) (changes []fieldChange) {
	index := w.chooseObject(objects, f)
	before := objects[index]
	for _, step := range f.Steps {
		changes = append(changes, fieldChange{field: f, index: index, object: before, step: step})
	}
	element := w.anyElement()
	order := w.rng.Perm(len(f.Values))
	count := valuesPerField
	if f.Immutable {
		count-- // a new object costs more than an update
	}
	for i := 0; i < count && len(order) > 0; i++ {
		objects[index] = w.cluster.With(before, f, f.Values[order[i%len(order)]], element)
		changes = append(changes, fieldChange{field: f, index: index, object: objects[index], recreates: f.Immutable})
	}
	if f.Undone || len(f.Steps) > 0 || w.chance(30) {
		objects[index] = before
		changes = append(changes, fieldChange{field: f, index: index, object: before, recreates: f.Immutable,
			undoes: true})
	}
	return changes
}

// changeFields makes the next change in each Scene, perhaps while one agent cannot see it. It then lets the cluster
// settle, and probes.
func (w *fieldWalk) changeFields() {
	recovery := w.disturb()
	made := make([]*fieldChange, len(w.scenes))
	for i, s := range w.scenes {
		for len(s.changes) > 0 && (made[i] == nil || made[i].undoes) {
			made[i] = &s.changes[0]
			s.changes = s.changes[1:]
			w.change(s, made[i])
		}
	}
	if recovery != "" {
		w.add("step %d", pick(w.generator, 1, 10, 100))
		w.add("%s", recovery)
	}
	w.add("settle")
	settle := len(w.lines) - 1
	var names []string
	for i, s := range w.scenes {
		if made[i] != nil {
			s.probe(s, made[i])
			names = append(names, made[i].field.Name())
		}
	}
	w.lines[settle].Comment = "# changed: " + strings.Join(names, ", ")
}

// disturb may add a fault that hides the next changes from an agent or the controller. It returns the step that must
// follow the changes, or "".
func (w *fieldWalk) disturb() (recovery string) {
	n := w.anyNode()
	switch x := w.rng.IntN(100); {
	case x < 8 && w.profileAllows(topicWatches):
		w.add("watch %s %s", n, pick(w.generator, "hold", "close"))
		return "watch " + n + " release"
	case x >= 8 && x < 12 && w.profileAllows(topicAgents):
		w.add("agent %s kill", n)
		return "agent " + n + " start"
	case x >= 12 && x < 14 && w.profileAllows(topicAgents):
		return "agent " + n + " restart"
	case x >= 14 && x < 17 && w.profileAllows(topicController):
		w.add("agent controller kill")
		return "agent controller start"
	}
	return ""
}

// change adds the steps of one change.
func (w *fieldWalk) change(s *liveScene, c *fieldChange) {
	old := s.objects[c.index]
	s.objects[c.index] = c.object
	if c.step != "" {
		w.addExpanded("%s", c.step)
		return
	}
	// The fields of an IPPool and its Namespace take effect when a Pod starts.
	pod := s.objects[len(s.objects)-1]
	restartsPod := s.Scene == fields.IPPools && c.object.Kind() != "Pod"
	if restartsPod {
		w.delete(pod)
		w.add("settle")
	}
	if c.recreates {
		w.delete(old)
		old = fields.Object{}
	}
	w.write(old, c.object)
	if restartsPod {
		w.write(fields.Object{}, pod)
	}
}

// write adds the step that turns the object old into o. old is empty for a new object.
func (w *fieldWalk) write(old, o fields.Object) {
	switch {
	case reflect.DeepEqual(old, o):
	case o.Kind() == "Node" || (o.Kind() == "Pod" && len(old) > 0): // others have written fields that must stay
		w.add("patch %s %s %s", strings.ToLower(o.Kind()), o.Key(), o.PatchFrom(old))
	default:
		w.apply(o.Name(), o.Manifest())
		if o.Kind() == "Pod" {
			w.add("advance 1ms") // later steps can refer to the Pod only after its kubelet has seen it
		}
	}
}

func (w *fieldWalk) delete(o fields.Object) {
	if o.Kind() == "Pod" {
		w.add("pod-delete %s", o.Key())
		return
	}
	w.add("delete %s %s", strings.ToLower(o.Kind()), o.Key())
}

// deleteObjects removes everything except the Namespaces, and restores the Node.
func (w *fieldWalk) deleteObjects() {
	for _, s := range slices.Backward(w.scenes) {
		for i, o := range slices.Backward(s.objects) {
			switch o.Kind() {
			case "Namespace":
			case "Node":
				w.write(o, w.cluster.Decode(s.Objects[i]))
			default:
				w.delete(o)
			}
		}
	}
	w.endEpisode()
}
