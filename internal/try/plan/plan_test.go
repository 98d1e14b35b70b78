package plan

import (
	"strings"
	"testing"

	"towtank/scenarios/lang"
)

const cluster = `apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: a, labels: {k: v}}, spec: {podCIDR: 10.42.0.0/24},
   status: {addresses: [{type: InternalIP, address: 10.0.0.4}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: p, namespace: n1, uid: u, deletionTimestamp: '2026-01-01T00:00:00Z'},
   spec: {nodeName: a, containers: [{name: c, image: x, env: [{name: a, value: hunter2}]}]},
   status: {podIP: 10.42.0.9, conditions: [{type: Ready, status: 'False'}]}}
- {apiVersion: v1, kind: Service, metadata: {name: s, uid: s},
   spec: {type: NodePort, clusterIP: 10.43.0.7, selector: {a: b}, ports: [{port: 80, nodePort: 80}]}}
- {apiVersion: batch/v1, kind: Job, metadata: {name: j}, spec: {template: {metadata: {labels: {a: b}},
   spec: {nodeSelector: {a.b/c: d}, containers: [{name: c, image: x, readinessProbe: {grpc: {port: 9}}}]}}}}
- {apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: e},
   spec: {ipRanges: [{cidr: 'fd01::/120'}]}}
- {apiVersion: a.b/v1, kind: Other, metadata: {name: o}}
`

func commands(f *lang.File) (out []string) {
	for _, l := range f.Lines {
		if l.Step != nil {
			out = append(out, l.Step.String())
		}
	}
	return out
}

func TestScenario(t *testing.T) {
	p, err := New("", lang.Manifest{Name: "in", Data: []byte(cluster)})
	if err != nil {
		t.Fatal(err)
	}
	const want = `backends sim ovsdummy
option ip=dual serviceCIDR=10.43.0.0/16 onLink=fd01::/120 nodePortRange=80-32767
option datapath=kernel
apply nodes.yaml
nodes a
external ext ip=10.0.0.101,fd00:18::101
namespace n1
apply pods.yaml
settle
apply pasted.yaml
settle
pod-ready n1/p false
pod-terminate n1/p
settle`
	if got := strings.Join(commands(p.File), "\n"); got != want {
		t.Errorf("found\n%s\nwant\n%s", got, want)
	}
	if text := string(p.File.Format()); strings.Contains(text, "hunter2") {
		t.Errorf("a password is in\n%s", text)
	}
}

// For any input, the formatted scenario parses back into the planned commands, so no text in a manifest can inject a
// command.
func FuzzNew(f *testing.F) {
	f.Add([]byte(cluster))
	f.Add([]byte(strings.Replace(cluster, "kind: Node", "kind: Namespace", 1)))
	f.Add([]byte("# one\napiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {containers: [{name: c, image: x}]}\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		p, err := New("", lang.Manifest{Name: "in", Data: data})
		if err != nil || len(p.nodes) > lang.MaxNodes {
			return
		}
		text := p.File.Format()
		again, err := lang.Parse("in", text)
		if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		if got, want := commands(again), commands(p.File); strings.Join(got, "\n") != strings.Join(want, "\n") ||
			len(again.Files) != len(p.File.Files) {
			t.Fatalf("found %q, want %q in\n%s", got, want, text)
		}
	})
}
