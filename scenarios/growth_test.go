package scenarios_test

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/sim"
)

// boundedHistories are the fields that keep data about deleted objects on purpose. Each has a limit, which
// docs/reference/agent.md states.
var boundedHistories = map[string]bool{
	"pools.Controller.released":        true,
	"services.virtualIPs.standIns":     true,
	"services.virtualIPs.taken":        true,
	"observe.ring.records":             true,
	"observe.edgeCounts.recent":        true,
	"observe.recentConnections.recent": true,
}

// Objects of every kind are created, used and deleted under new names. No map or slice of the agents or the controller
// may be longer after five such rounds than after two.
func TestStateDoesNotOutliveObjects(t *testing.T) {
	for _, variant := range []string{"membership=local", "membership=egressgroup"} {
		t.Run(variant, func(t *testing.T) { compareRounds(t, variant) })
	}
}

func compareRounds(t *testing.T, variant string) {
	const nodes = "reads.Table[string,*towtank/agent/state.Node].rows"
	few := sizesAfterRounds(t, variant, "2")
	if few[nodes] == 0 || few["pools.Controller.synced"] == 0 {
		t.Fatalf("the state of the agents and the controller was not found: %v", few)
	}
	for field, size := range sizesAfterRounds(t, variant, "5") {
		if size > few[field] {
			t.Errorf("%s has %d entries after two rounds, and %d after five", field, few[field], size)
		}
	}
}

func sizesAfterRounds(t *testing.T, variant, rounds string) map[string]int {
	const name = "testdata/churn.txt"
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	values := strings.NewReplacer("VARIANT", variant, "ROUNDS", rounds)
	f, err := lang.Parse(name, []byte(values.Replace(string(text))))
	if err != nil {
		t.Fatal(err)
	}
	var world *sim.World
	options := runner.Options{Seed: 1, NoEnd: true, NoInvariants: true, Hook: func(w *sim.World) { world = w }}
	if report := spec.Check(f, options, 1); report != "" {
		t.Fatal(report)
	}
	return sizesIn(world)
}

// sizesIn returns the total length of the maps and slices in the agents and the controller, by PACKAGE.TYPE.FIELD. It
// cannot see variables that only closures refer to.
func sizesIn(world *sim.World) map[string]int {
	c := sizeCounter{sizes: map[string]int{}, seen: map[visitedPointer]bool{}}
	for _, n := range world.Nodes() {
		process := reflect.ValueOf(n).Elem().FieldByName("agent").Elem()
		c.visit(process.FieldByName("loop"), "sim.proc.loop")
	}
	c.visit(reflect.ValueOf(world.Controller()).Elem().FieldByName("controllers"), "sim.Node.controllers")
	return c.sizes
}

type sizeCounter struct {
	sizes map[string]int
	seen  map[visitedPointer]bool
}

type visitedPointer struct {
	to      reflect.Type
	address uintptr
}

// visit counts the entries that are reachable from v, which is stored in the named field.
func (c *sizeCounter) visit(v reflect.Value, field string) {
	if boundedHistories[field] {
		return
	}
	if v.Kind() == reflect.Pointer || v.Kind() == reflect.Map {
		r := visitedPointer{v.Type(), v.Pointer()}
		if c.seen[r] {
			return
		}
		c.seen[r] = true
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		c.visit(v.Elem(), field)
	case reflect.Map, reflect.Slice, reflect.Array:
		c.sizes[field] += v.Len()
		for _, element := range v.Seq2() {
			c.visit(element, field)
		}
	case reflect.Struct:
		path := v.Type().PkgPath()
		isSimulator := strings.HasPrefix(path, "towtank/sim") || strings.HasSuffix(path, "/flowcache")
		if isSimulator || (path != "" && !strings.HasPrefix(path, "towtank/")) {
			return
		}
		for f, value := range v.Fields() {
			c.visit(value, v.Type().String()+"."+f.Name)
		}
	}
}
