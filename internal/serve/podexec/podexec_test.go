package podexec

import (
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/sim"
)

const objects = `
	apiVersion: v1
	kind: Service
	metadata: {name: web}
	spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
	---
	apiVersion: v1
	kind: Service
	metadata: {name: all}
	spec: {clusterIP: None, selector: {app: web}}
	---
	apiVersion: v1
	kind: Service
	metadata: {name: kube-dns, namespace: kube-system}
	spec: {selector: {app: dns}, ports: [{port: 53, protocol: UDP}]}
	---
	apiVersion: networking.k8s.io/v1
	kind: NetworkPolicy
	metadata: {name: mute}
	spec: {podSelector: {matchLabels: {app: mute}}, policyTypes: [Egress]}
	---
	apiVersion: v1
	kind: Pod
	metadata: {name: agnhost, labels: {app: agnhost}}
	spec:
	  nodeName: n2
	  containers:
	  - {name: a, image: agnhost, command: [/bin/bash, -c, /agnhost serve-hostname --udp --http=false --port 53]}
	  - {name: b, image: agnhost, args: [porter], env: [{name: SERVE_SCTP_PORT_9003, value: x}]}
`

// inWorld runs the scenario lines, applies the manifest, and calls inspect once the cluster has settled.
func inWorld(t *testing.T, lines, manifest string, inspect func(*sim.World)) {
	t.Helper()
	text := lines + "apply objects.yaml\nsettle\n-- objects.yaml --\n" + strings.ReplaceAll(manifest, "\n\t", "\n")
	f, err := lang.Parse("test.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	options := runner.Options{Seed: 1, NoEnd: true, Live: func(l *runner.Live) { inspect(l.World()) }}
	if report := spec.Check(f, options, 1); report != "" {
		t.Fatal(report)
	}
}

func TestCommands(t *testing.T) {
	const machines = `nodes n1 n2
pod default/web node=n1 app=web ip=10.10.1.9
pod default/a node=n1
pod default/mute node=n1 app=mute
pod kube-system/dns node=n1 app=dns serve=53/udp
`
	inWorld(t, machines, objects, func(w *sim.World) {
		for command, want := range map[string]Result{
			"a /agnhost connect web:80 --timeout=3s --protocol=tcp": {},
			"a /agnhost connect --timeout 1s web.default:81":        {Stderr: "REFUSED", Status: 1},
			"mute /agnhost connect 10.10.1.9:8080":                  {Stderr: "TIMEOUT", Status: 1},
			"mute /agnhost connect web:80":                          {Stderr: "DNS: ", Status: 1},
			"a agnhost connect 10.10.2.2:53 --protocol=udp":         {},
			"a agnhost connect 10.10.2.2:9003 --protocol=sctp":      {},
			"a agnhost connect 10.10.2.2:53":                        {Stderr: "REFUSED", Status: 1},
			"a curl -sm 2 http://web.default.svc.cluster.local./x":  {Stdout: "web\n"},
			"a nslookup all": {
				Stdout: "Name:\tall.default.svc.cluster.local\nAddress: 10.10.1.9\n"},
			"a nslookup none":                        {Stderr: "** server can't find none", Status: 1},
			"mute nslookup web":                      {Stderr: ";; connection timed out", Status: 1},
			"a curl all:8080":                        {Stdout: "web\n"},
			"a curl -o/dev/null -w %{http_code} web": {Stdout: "200"},
			"a curl none":                            {Stderr: "curl: (6)", Status: 6},
			"mute curl -s -w %{http_code} 10.10.1.9": {Stdout: "000", Status: 28},
			"a wget -qO- web":                        {Stdout: "web\n"},
			"a nc -zvw 1 web 80":                     {Stderr: "Connection to web 80"},
			"a nc -u 10.10.1.9 1":                    {Stderr: "nc: connect to", Status: 1},
			"mute ping -c2 10.10.1.9": {Stdout: "2 packets transmitted, 0 received, 100% packet loss\n",
				Status: 1},
			"a ping -c 1000 10.10.1.9": {Stderr: "usage", Status: 2},
			"a curl -6 web":            {Stderr: `curl: the option "6" is not simulated`, Status: 127},
			"a nc --sctp web 80":       {Stderr: `nc: the option "sctp" is not simulated`, Status: 127},
			"a agnhost":                {Stderr: "agnhost: not simulated", Status: 127},
			"a":                        {Stderr: "no command", Status: 127},
			"nobody ping 10.10.1.9":    {Stderr: "Pod default/nobody does not run", Status: 1},
		} {
			words := strings.Fields(command)
			got := Run(w, "default/"+words[0], words[1:])
			if got.Status != want.Status || got.Stdout != want.Stdout || !strings.HasPrefix(got.Stderr, want.Stderr) ||
				(want.Stderr == "" && got.Stderr != "") {
				t.Errorf("%s: want %+v, got %+v", command, want, got)
			}
		}
		for script, status := range map[string]int{"curl web": 0, "curl web || true": NotSimulated} {
			if got := Run(w, "default/a", []string{"/bin/sh", "-c", script}); got.Status != status {
				t.Errorf("%s: %+v", script, got)
			}
		}
	})
}

func TestPoliciesCutOffNamesWithoutADNSService(t *testing.T) {
	const objects = `
	{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
	---
	{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed},
	  spec: {podSelector: {}, policyTypes: [Egress]}}
	---
	{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: dns},
	  spec: {podSelector: {matchLabels: {app: open}}, policyTypes: [Egress],
	    egress: [{ports: [{port: 53, protocol: UDP}],
	      to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]}}
`
	const machines = "nodes n1\npod default/open node=n1 app=open\npod default/mute node=n1\n"
	inWorld(t, machines, objects, func(w *sim.World) {
		for pod, status := range map[string]int{"default/open": 0, "default/mute": 1} {
			if got := Run(w, pod, []string{"nslookup", "web"}); got.Status != status {
				t.Errorf("%s: want status %d, got %+v", pod, status, got)
			}
		}
	})
}

// The agent does not see the lookups of simulated commands, so a connection that a domainNames rule allows would
// wrongly be dropped.
func TestRulesWithDomainNamesAreNotSimulated(t *testing.T) {
	const policy = `
	{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: out},
	  spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, egress: [
	    {action: Accept, to: [{domainNames: [api.example.com]}]},
	    {action: Deny, to: [{networks: [172.18.0.0/16]}]}]}}
`
	const machines = "nodes n1\nexternal api.example.com\nexternal www.example.com\npod default/a node=n1\n"
	inWorld(t, machines, policy, func(w *sim.World) {
		for host, want := range map[string]string{"api.example.com": "not simulated", "www.example.com": "(28)"} {
			if got := Run(w, "default/a", []string{"curl", host + ":8080"}); !strings.Contains(got.Stderr, want) {
				t.Errorf("%s: want %q, got %+v", host, want, got)
			}
		}
	})
}
