package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/recording"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// observedWorld is a simulated cluster for towtank observe. The agents of the nodes in down do not answer.
type observedWorld struct {
	sync.Mutex
	*sim.World
	down string
}

func (w *observedWorld) Nodes() []string { return []string{"n1", "n2"} }

func (w *observedWorld) Objects(context.Context) ([]byte, error) {
	var items []any
	for _, kind := range []kube.Kind{kube.KindNode, kube.KindNamespace, kube.KindPod, kube.KindEndpointSlice} {
		for _, o := range w.Kube.List(kind) {
			o = o.DeepCopyObject()
			o.GetObjectKind().SetGroupVersionKind(schema.FromAPIVersionAndKind(kind.APIVersion(), string(kind)))
			items = append(items, o)
		}
	}
	return json.Marshal(map[string]any{"items": items})
}

func (w *observedWorld) Pages(ctx context.Context, node string, q flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	if strings.Contains(w.down, node) {
		return errors.New("no answer")
	}
	w.Lock()
	p, err := w.Node(node).Connections(q)
	w.Unlock()
	each(&p)
	if length > 0 {
		<-ctx.Done()
	}
	return err
}

const observedShop = `option flowLog=all
nodes n1 n2
external ext
namespace shop
pod shop/web node=n1 app=web
pod shop/db node=n2 app=db
pod default/stranger node=n1
pod shop/job node=n1 app=web ip=10.10.1.9
address n2 add 172.18.0.60/16
apply shop.yaml
settle
probe shop/job -> svc/shop/db
pod-delete shop/job
settle
advance 5s
pod default/next node=n1 ip=10.10.1.9
settle
probe shop/web -> svc/shop/db
advance 1s
probe default/stranger -> shop/db sport=41000 count=3 expect drop
advance 1s
probe ext -> node/n1:30080 expect drop
advance 1s
probe shop/web -> ext
-- shop.yaml --
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {type: NodePort, selector: {app: db}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {}}]}]
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: web}
spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, egressIP: 172.18.0.60}
`

// runObservedShop runs the scenario observedShop, and returns its cluster.
func runObservedShop(t *testing.T) *observedWorld {
	t.Helper()
	f, err := lang.Parse("shop", []byte(observedShop))
	if err != nil {
		t.Fatal(err)
	}
	w := &observedWorld{}
	options := runner.Options{Seed: 1, NoEnd: true, Hook: func(world *sim.World) { w.World = world }}
	if end, err := runner.Run(f, options, runner.Discard{}); err != nil || end.Outcome != runner.Pass {
		t.Fatal(end.Outcome, err)
	}
	return w
}

// Real agents in the simulator record the connections, and observe prints one line for each. By then the first client
// is gone, and another Pod has its address. The Pod named stranger sends its SYN three times.
func TestObserve(t *testing.T) {
	w := runObservedShop(t)
	run := func(o observeOptions, args ...string) (lines []string, said string, err error) {
		var out, errw bytes.Buffer
		if err = o.check(args); err == nil {
			err = (&terminal{out: &out, err: &errw}).observe(t.Context(), func() {}, &o, w)
		}
		for line := range strings.Lines(out.String()) {
			lines = append(lines, regexp.MustCompile(`^[\d:.]+  |\n`).ReplaceAllString(line, ""))
		}
		return lines, errw.String(), err
	}
	all := []string{
		"allowed   shop/job -> shop/db:8080/TCP via svc/shop/db:80, by NetworkPolicy shop/db (ingress)",
		"allowed   shop/web -> shop/db:8080/TCP via svc/shop/db:80, by NetworkPolicy shop/db (ingress)",
		"dropped   default/stranger -> shop/db:8080/TCP, by NetworkPolicy shop/db (ingress)",
		"dropped   172.18.0.101 -> shop/db:8080/TCP via svc/shop/db:80, by NetworkPolicy shop/db (ingress)",
		"allowed   shop/web -> 172.18.0.101:8080/TCP as 172.18.0.60",
	}
	for _, c := range []struct {
		o    observeOptions
		args []string
		want []string
	}{
		{observeOptions{last: 50}, nil, all},
		{observeOptions{last: -1, duration: time.Millisecond}, nil, all},
		{observeOptions{last: 2}, nil, all[3:]},
		{observeOptions{last: 50, dropped: true}, nil, all[2:4]},
		{observeOptions{last: 50}, []string{"shop/web"}, []string{all[1], all[4]}},
		{observeOptions{last: 50, verdicts: []string{"allowed"}}, []string{"svc/db"}, all[:2]},
	} {
		got, said, err := run(c.o, c.args...)
		if diff := cmp.Diff(c.want, got); diff != "" || said != "" || err != nil {
			t.Errorf("%+v %q: %v %s (-want +got):\n%s", c.o, c.args, err, said, diff)
		}
	}

	for _, absent := range []string{"default/web", "svc/shop/dbb"} {
		if got, said, _ := run(observeOptions{last: 50}, absent); got != nil || !strings.HasPrefix(said, "warning") {
			t.Errorf("%s: printed %q, and said %q", absent, got, said)
		}
	}

	save := observeOptions{save: filepath.Join(t.TempDir(), "seen.json")}
	saved := func() (file flowrecord.File, edges []string) {
		_, _, err := run(save)
		data, _ := os.ReadFile(save.save)
		if err = errors.Join(err, json.Unmarshal(data, &file)); err != nil {
			t.Fatal(err)
		}
		for _, c := range file.Connections {
			edges = append(edges, fmt.Sprint(c.Client, " ", c.Server, " ", c.Verdict, " ", c.Count))
		}
		return file, edges
	}
	file, edges := saved()
	// Policies on n2 see the external client as n1, so a policy has to allow n1.
	want := []string{"node/n1 shop/db dropped 1", "default/stranger shop/db dropped 1", "shop/job shop/db allowed 1",
		"shop/web 172.18.0.101 allowed 1", "shop/web shop/db allowed 1"}
	if diff := cmp.Diff(want, edges); diff != "" || file.Nodes[1].Seconds < 8 || len(file.Workloads) != 3 {
		t.Errorf("saved %+v and %+v (-want +got):\n%s", file.Nodes, file.Workloads, diff)
	}

	file.Nodes[1].Until = file.Nodes[1].Until.Add(time.Hour)
	paused, err := recording.Read(recording.File{Name: "paused", Data: file.Encode()})
	if err != nil || !slices.Contains(paused.Gaps, "node n2 has paused its recording for 1h0m0s") {
		t.Errorf("try --seen does not learn of a pause: %v %+v", err, paused)
	}

	// A watch saves only its own connections.
	save.duration = time.Millisecond
	if _, edges := saved(); len(edges) > 0 {
		t.Errorf("a watch has saved the earlier connections %q", edges)
	}
	save.duration = 0

	// Without the client's node, the API must not give the job's connection to the Pod that has its address now.
	w.down = "n1"
	got, said, _ := run(observeOptions{last: 50, verdicts: []string{"allowed"}}, "shop/db")
	if len(got) != 2 || !strings.Contains(got[0], "10.10.1.9 -> ") || !strings.Contains(got[1], "shop/web -> ") ||
		said != "node n1 is not read: no answer\n" {
		t.Errorf("without n1: %q, %q", got, said)
	}
	if file, _ := saved(); file.Nodes[0].Unread != "no answer" || file.Nodes[0].Seconds != 0 {
		t.Errorf("without n1 the file has %+v", file.Nodes[0])
	}
	got, _, _ = run(observeOptions{last: 50, json: true}, "shop/db")
	lines, err := recording.Read(recording.File{Name: "lines", Data: []byte(strings.Join(got, "\n"))})
	for _, gap := range []string{"filtered with -n shop db", "only the last 50", "node n1: it was not read"} {
		if err != nil || !strings.Contains(strings.Join(lines.Gaps, "\n"), gap) {
			t.Errorf("try --seen does not learn from the JSON lines %q: %v %+v", gap, err, lines)
		}
	}
	w.down = "n1 n2"
	var s *exitError
	if _, _, err := run(save); !errors.As(err, &s) || s.code != exitUnavailable {
		t.Errorf("without any node: %v", err)
	}
}
