package rollout_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"towtank/internal/try/checks"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/rollout"
	"towtank/lib/slow"
	"towtank/scenarios/lang"
)

// Each case changes the good example chart in one place, and expects exactly the fields that would undo the change.
func TestFindings(t *testing.T) {
	slow.Test(t)
	chart, err := os.ReadFile("../../../examples/rollout/graceful/templates/web.yaml")
	if err != nil {
		t.Fatal(err)
	}
	const (
		container  = "spec.template.spec.containers[0]"
		preStop    = "loses-connections " + container + ".lifecycle.preStop"
		sleep      = "sleep: {seconds: 5}"
		autoscaler = "---\n{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, " +
			"spec: {minReplicas: %d, maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: web}}}\n---"
		claim = "      volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]\n---\n" +
			"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [%s]}}\n---"
	)
	const (
		pod      = "      containers:"
		budget   = "maxUnavailable: 1\n  selector:\n    matchLabels: {app: web}"
		selected = "labelSelector: {matchLabels: {app: web}}, topologyKey: "
		zone     = "topology.kubernetes.io/zone"
		keda     = "---\n{apiVersion: keda.sh/v1alpha1, kind: ScaledObject, metadata: {name: web}, " +
			"spec: {minReplicaCount: %d, scaleTargetRef: {name: web}}}\n---"
	)
	spread := func(key, how string) string {
		return "      topologySpreadConstraints: [{maxSkew: 1, whenUnsatisfiable: " + how + ", " +
			selected + key + "}]\n" + pod
	}
	apart := "      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{" + selected + zone +
		"}]}}\n" + pod
	// These cases need a second change.
	also := map[string][2]string{
		"spread over nodes": {budget, "maxUnavailable: 1"}, "spread over zones": {budget, "maxUnavailable: 1"},
		"spread if possible": {budget, "maxUnavailable: 1"}, "one Pod in each zone": {"replicas: 2", "replicas: 3"},
		"spread with a budget": {"replicas: 2", "replicas: 4"},
	}
	for _, c := range []struct{ name, old, new, want string }{
		{"spread over nodes", pod, spread("kubernetes.io/hostname", "DoNotSchedule"), ""},
		{"spread over zones", pod, spread(zone, "DoNotSchedule"), ""},
		{"spread with a budget", pod, spread(zone, "DoNotSchedule"), ""},
		{"spread if possible", pod, spread(zone, "ScheduleAnyway"), "loses-endpoints spec.selector"},
		{"a zone to spare", pod, apart, ""},
		{"one Pod in each zone", pod, apart, "stuck "},
		{"KEDA", "---", fmt.Sprintf(keda, 1), "loses-endpoints spec.minReplicaCount"},
		{"KEDA with two", "---", fmt.Sprintf(keda, 2), ""},
		{"good", "", "", ""},
		{"sleep in a shell", sleep, "exec: {command: [sh, -c, 'sleep 5; quit']}", ""},
		{"no preStop", "preStop:", "postStart:", preStop},
		{"unknown hook", sleep, "exec: {command: [sh, -c, 'quit; sleep 5']}", preStop},
		{"hook of another container", "        lifecycle:",
			"      - name: other\n        image: other\n        lifecycle:", preStop},
		{"no grace", "      containers:", "      terminationGracePeriodSeconds: 0\n      containers:",
			"loses-connections spec.template.spec.terminationGracePeriodSeconds"},
		{"no readiness probe", "readinessProbe", "livenessProbe", "loses-connections " + container + ".readinessProbe"},
		{"probe of another container", "        readinessProbe:\n          tcpSocket: {port: 8080}",
			"        lifecycle: {preStop: {" + sleep + "}}\n      - name: other\n        image: other\n" +
				"        readinessProbe:\n          tcpSocket: {port: 9090}",
			"loses-connections " + container + ".readinessProbe"},
		{"no declared port", "        ports:\n        - {containerPort: 8080}\n", "", ""},
		{"proxy that probes the port", "        ports:\n        - {containerPort: 8080}\n",
			"        ports:\n        - {containerPort: 8080}\n      - name: proxy\n        image: proxy\n", preStop},
		{"empty budget", "  maxUnavailable: 1\n", "", "stuck spec.maxUnavailable"},
		{"recreate", "rollingUpdate: {maxUnavailable: 0}", "type: Recreate", "loses-endpoints spec.strategy.type"},
		{"one replica", "replicas: 2", "replicas: 1", "loses-endpoints spec.replicas"},
		{"no budget", "maxUnavailable: 1\n  selector:\n    matchLabels: {app: web}", "maxUnavailable: 1",
			"loses-endpoints spec.selector"},
		{"lax budget", "maxUnavailable: 1", "maxUnavailable: 2", "loses-endpoints spec.maxUnavailable"},
		{"strict budget", "maxUnavailable: 1", "minAvailable: 100%", "stuck spec.minAvailable"},
		{"autoscaler", "---", fmt.Sprintf(autoscaler, 1), "loses-endpoints spec.minReplicas"},
		{"autoscaler with three", "---", fmt.Sprintf(autoscaler, 3), ""},
		{"claim for one node", "---", fmt.Sprintf(claim, "ReadWriteOnce"), "stuck spec.template.spec.volumes"},
		{"claim for all nodes", "---", fmt.Sprintf(claim, "ReadWriteMany"), ""},
		{"wrong port", "targetPort: 8080", "targetPort: 81", "not-tested spec.ports[0]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			text := strings.Replace(string(chart), "{{ .Values.image }}", "web", 1)
			text = strings.Replace(text, c.old, c.new, 1)
			text = strings.Replace(text, also[c.name][0], also[c.name][1], 1)
			for seed := range uint64(2) {
				p, err := plan.ForRollout(plan.Real{}, "", lang.Manifest{Name: "web.yaml", Data: []byte(text)})
				if err != nil {
					t.Fatal(err)
				}
				live, err := reach.Build(p, seed)
				if err != nil {
					t.Fatal(err)
				}
				report, err := rollout.Run(live.World(), p, rollout.Options{})
				if err != nil {
					t.Fatal(err)
				}
				var got []string
				for _, f := range report.Findings {
					got = append(got, fmt.Sprint(f.Kind, " ", f.Field))
					if f.Line == 0 {
						t.Errorf("%+v has no line", f)
					}
				}
				slices.Sort(got)
				passed := report.OK && report.Connections > 0
				if strings.Join(got, "; ") != c.want || passed != (c.want == "") {
					t.Errorf("seed %d: got %q, want %q\n%s", seed, got, c.want, report)
				}
			}
		})
	}
}

const onePod = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: web},
  spec: {selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: web}]}}}}`

func serviceFor(name string) string {
	return "\n---\n{apiVersion: v1, kind: Service, metadata: {name: " + name +
		"}, spec: {selector: {app: web}, ports: [{port: 80}]}}"
}

func reportOf(t *testing.T, text string) *rollout.Report {
	t.Helper()
	return reportWith(t, text, rollout.Options{})
}

func reportWith(t *testing.T, text string, o rollout.Options) *rollout.Report {
	t.Helper()
	p, err := plan.ForRollout(plan.Real{}, "", lang.Manifest{Name: "web.yaml", Data: []byte(text)})
	if err != nil {
		t.Fatal(err)
	}
	live, err := reach.Build(p, 1)
	if err != nil {
		t.Fatal(err)
	}
	report, err := rollout.Run(live.World(), p, o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func TestRemovingAnAutoscalerIsNoNewFinding(t *testing.T) {
	const autoscaler = "\n---\n{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, " +
		"spec: {minReplicas: 1, maxReplicas: 5, scaleTargetRef: {kind: Deployment, name: web}}}"
	report := reportOf(t, onePod+serviceFor("a"))
	failed := !report.OK
	report.Compare(reportOf(t, onePod+serviceFor("a")+autoscaler), checks.Options{})
	if !failed || !report.OK {
		t.Errorf("failed alone: %t; compared:\n%s", failed, report)
	}
}

func TestACauseIsReportedOnceForAllServices(t *testing.T) {
	report := reportOf(t, onePod+serviceFor("a")+serviceFor("b"))
	out := report.String()
	if !strings.HasPrefix(out, "✗ Service default/a\n✗ Service default/b\n") ||
		strings.Count(out, ": spec.replicas") != 1 || 2*len(report.Checks) != len(report.Findings) {
		t.Errorf("%d checks for %d findings:\n%s", len(report.Checks), len(report.Findings), out)
	}
}
