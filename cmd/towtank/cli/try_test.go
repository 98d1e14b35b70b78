package cli_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const manifests = `apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {type: NodePort, selector: {app: shop}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template: {metadata: {labels: {app: shop}}, spec: {containers: [{name: c, image: nginx}]}}
`

func TestTryTellsWhoReachesWhomAndWhyNot(t *testing.T) {
	code, out, errs := call(t, manifests, "try", "-")
	if code != 1 || errs != "" {
		t.Errorf("status %d, stderr %q", code, errs)
	}
	contains(t, "stdout", out, "TO \\ FROM                     default/shop-0     ext\n",
		"Service default/shop:80/tcp   ✓                  ✓\n", "Service default/web:80/tcp    ✗ (1)              -\n",
		"outside the cluster           ✓ as 172.18.0.11   -\n",
		"(1) Service default/web has no ready endpoint: selector app=web matches no Pod; "+
			"default/shop-0 has app=shop.\n")

	whole := strings.Replace(manifests, "{app: web}", "{app: shop}", 1)
	if code, out, errs := call(t, whole, "try", "-"); code != 0 || strings.Contains(out, "✗") {
		t.Errorf("status %d, %s%s", code, out, errs)
	}
	code, out, _ = call(t, manifests, "try", "--scenario", "-")
	contains(t, "stdout", out, "nodes n1 n2 n3\n", "\nprobe default/shop-0 -> svc/default/shop:80/tcp expect ok\n",
		"\nprobe default/shop-0 -> svc/default/web:80/tcp expect reject # Service default/web has no ready endpoint: ")
	if ran, told, errs := call(t, "", "run", file(t, out)); code != 0 || ran != 0 {
		t.Errorf("status %d, and of its run %d:\n%s%s", code, ran, told, errs)
	}
	if code, _, errs := call(t, "kind: [", "try", "-"); code != 2 || !strings.HasPrefix(errs, "stdin:1: not YAML: ") {
		t.Errorf("status %d, %s", code, errs)
	}
	if code, _, errs := call(t, strings.Replace(manifests, "port: 80,", "port: 80000,", 1), "try", "-"); code != 2 ||
		!strings.Contains(errs, "80000") {
		t.Errorf("status %d, %s", code, errs)
	}
}

// Manifests that use IPv6 get a dual-stack cluster.
func TestTryIPv6(t *testing.T) {
	for _, families := range []string{"ipFamilies: [IPv6]", "ipFamilyPolicy: RequireDualStack"} {
		yaml := strings.Replace(manifests, "{selector: {app: web}", "{"+families+", selector: {app: shop}", 1)
		if code, out, errs := call(t, yaml, "try", "-"); code != 0 || !strings.Contains(out, "fd00:96::") {
			t.Errorf("%s: status %d, %s%s", families, code, out, errs)
		}
	}
}

// tried runs try on manifests, and returns its tables and reasons.
func tried(t *testing.T, yaml string) string {
	t.Helper()
	code, out, errs := call(t, yaml, "try", "-")
	if code == 2 {
		t.Errorf("status 2: %s", errs)
	}
	return unwrapped(out) + errs
}

// unwrapped joins the wrapped lines of each reason.
func unwrapped(out string) string { return strings.ReplaceAll(out, "\n    ", " ") }

// The Pod that refuses the connection is on another node than the client, and must resolve its gateway's address before
// it replies.
func TestTryNamesTheClosedPort(t *testing.T) {
	out := tried(t, `apiVersion: v1
kind: Pod
metadata: {name: api, labels: {app: api}}
spec: {containers: [{name: c, image: x, ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: fe, labels: {app: fe}}
spec: {containers: [{name: c, image: x, ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: fe}
spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: fe}, ports: [{port: 80, targetPort: 8080}]}
`)
	contains(t, "stdout", out, "Service default/fe:80/tcp   ✗ (1)              ✗ (1)              ✗ (2)\n",
		"\n(1) default/fe was reached, and no process listens on port 8080 there; it declares 80/TCP (if a process "+
			"does listen on 8080, declare that, too). Change spec.ports[0].targetPort of Service default/fe.\n"+
			"(2) Service default/fe has externalTrafficPolicy: Local, and n1 has")
}

const pod = `apiVersion: v1
kind: Pod
metadata: {name: a, labels: {app: a}}
spec: {containers: [{name: c, image: x, ports: [{containerPort: 80}]}]}
---
`

// try explains each object that it cannot test or reach, and still prints the rest of the table.
func TestTryTellsOfOddObjects(t *testing.T) {
	for _, c := range []struct {
		name, yaml string
		want       []string
	}{
		{"a Pod that no node takes", pod + `apiVersion: v1
kind: Pod
metadata: {name: b, labels: {app: b}}
spec: {nodeSelector: {disk: ssd}, containers: [{name: c, image: x}]}
`, []string{
			"default/b             ✗ (1)              -\n",
			"(1) Pod default/b is on no node: none that is ready has the label disk=ssd of its nodeSelector.\n",
		}},
		{"a Pod that does not run yet", pod + `apiVersion: v1
kind: Pod
metadata: {name: b, labels: {app: b}}
spec: {nodeName: n2, containers: [{name: c, image: x}]}
status: {phase: Pending}
---
apiVersion: v1
kind: Pod
metadata: {name: c, labels: {app: c}}
spec: {containers: [{name: c, image: x}]}
status: {phase: Pending}
`, []string{
			"default     b      0/1     Pending   <none> ", "default/b             ✗ (1)              -\n",
			"default     c      0/1     Pending   <none> ", "Pod default/c waits for a node.\n",
		}},
		{"Services without an address", pod + `apiVersion: v1
kind: Service
metadata: {name: each}
spec: {clusterIP: None, selector: {app: a}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: elsewhere}
spec: {type: ExternalName, externalName: example.com}
`, []string{
			"Service default/each        - (1)              -\n", "Service default/elsewhere   - (2)              -\n",
			"(1) Service default/each is headless: its name leads to the Pods themselves.\n",
			"(2) Service default/elsewhere is another name of example.com: there is no DNS here.\n",
		}},
		{"a load balancer with a name", pod + `apiVersion: v1
kind: Service
metadata: {name: a}
spec: {type: LoadBalancer, selector: {app: a}, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{hostname: a.example.com}]}}
`, []string{
			"Service default/a:80/tcp   ✓                  ✓ (1)\n",
			"(1) Service default/a has no load-balancer IP in the simulation: its node port 30000 was tested",
		}},
		{"an endpoint elsewhere", pod + `apiVersion: v1
kind: Service
metadata: {name: db}
spec: {ports: [{port: 5432}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{port: 5432}]
endpoints: [{addresses: [192.168.1.50]}]
`, []string{
			"Service default/db:5432/tcp   ? (1)              -\n",
			"(1) Service default/db leads to 192.168.1.50, which is outside the simulation: not tested.\n",
		}},
		{"a Service in another Namespace", pod + `apiVersion: v1
kind: Service
metadata: {name: a, namespace: shop}
spec: {selector: {app: a}, ports: [{port: 80}]}
`, []string{"selector app=a matches no Pod of Namespace shop; it would match default/a, and a Service leads to " +
			"Pods of its own Namespace only.\n"}},
		{"what is left out", pod + `apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: c}
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: k}
`, []string{
			"\nLeft out:\n  1 ConfigMap (no effect on the network)\n" +
				"  1 CiliumNetworkPolicy (not enforced here; in your cluster it may block connections)\n",
			"  1 Service of serving.knative.dev (unknown here;",
		}},
	} {
		t.Run(c.name, func(t *testing.T) { contains(t, "stdout", tried(t, c.yaml), c.want...) })
	}
	code, out, errs := call(t, "", "try", write(t, "a.scenario", "nodes n1\npod default/a node=n1\nsettle\n"))
	if code != 0 || !strings.Contains(out, "TO \\ FROM   default/a\n") {
		t.Errorf("a scenario without a host outside: status %d, %s%s", code, out, errs)
	}
}

const pool = `apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.150, end: 172.18.0.160}], nodeSelector: {matchLabels: {role: edge}}}
---
`

// An external host cannot reach a Service at an address that was never assigned, even if the node port works. The same
// holds for Pods that leave through an Egress. A Namespace in the input makes try rewrite the manifests, which must
// keep the requested addresses.
func TestTryTellsOfMissingAddresses(t *testing.T) {
	const service = `apiVersion: v1
kind: Service
metadata: {name: a, annotations: {service.antrea.io/external-ip-pool: pool}}
spec: {type: LoadBalancer, selector: {app: a}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: shop}}
---
`
	const missed = "Service default/a:80/tcp   ✓                  ✗ (1)\n"
	edge := "apiVersion: v1\nkind: Node\nmetadata: {name: n1, labels: {role: edge}}\n---\n"
	worker := strings.Replace(edge, "edge", "worker", 1)
	egress := func(appliedTo string) string {
		return "apiVersion: crd.antrea.io/v1beta1\nkind: Egress\nmetadata: {name: out}\nspec: {appliedTo: {" +
			appliedTo + "}, externalIPPool: pool}\n---\n"
	}
	for _, c := range []struct {
		name, yaml string
		code       int
		want       string
	}{
		{"no pool", pod + service, 1,
			missed + "|(1) Service default/a has no address from pool pool: pool pool does not exist.\n"},
		{"an address outside the pool",
			pool + pod + strings.Replace(service, "spec: {", "spec: {loadBalancerIP: 172.18.0.200, ", 1), 1,
			missed + "|(1) Service default/a has no address from pool pool: " +
				"spec.loadBalancerIP 172.18.0.200 is not in pool pool.\n"},
		{"an address that nobody gives", pool + pod + `apiVersion: v1
kind: Service
metadata: {name: a}
spec: {type: LoadBalancer, loadBalancerIP: 172.18.0.200, selector: {app: a}, ports: [{port: 80}]}
`, 1, missed + "|(1) Service default/a asks for the address 172.18.0.200, and nothing " +
			"gives it one: it names no ExternalIPPool"},
		{"no node for it", worker + pool + pod + service, 1,
			missed + "|(1) No node holds 172.18.0.150, the address of Service default/a: " +
				"no Node can take 172.18.0.150: the nodeSelector of pool pool, role=edge, selects none.\n"},
		{"a node for it", edge + pool + pod + service, 0, "Service default/a:80/tcp   ✓                  ✓\n"},
		{"an address from a cluster whose pool is not here", pod + strings.Replace(service, "---\n",
			"status: {loadBalancer: {ingress: [{ip: 172.18.0.150, hostname: n1}]}}\n---\n", 1), 0,
			"Service default/a:80/tcp   ✓                  ✓\n"},
		{"an Egress without a node", worker + pool + pod + egress("podSelector: {matchLabels: {app: a}}"), 1,
			"(1) default/a leaves the cluster by Egress out, and no node has its " +
				"address 172.18.0.150: no Node available: the nodeSelector of pool pool, role=edge, selects none.\n"},
		{"an Egress without a pool", pod + egress("podSelector: {matchLabels: {app: a}}"), 1,
			"(1) default/a leaves the cluster by Egress out, which has no address: pool pool does not exist.\n"},
		{"an Egress with an address of no node", worker + pod +
			strings.Replace(egress("podSelector: {matchLabels: {app: a}}"), "externalIPPool: pool",
				"egressIP: 172.18.0.77", 1), 1,
			"outside the cluster   ✗ (1)       -\n|\n(1) default/a leaves the cluster by Egress out, and no node has " +
				"its address 172.18.0.77.\n"},
		{"an Egress without Pods", edge + pool + pod + egress("podSelector: {matchLabels: {app: b}}"), 0,
			"(1) Egress out applies to no Pod: podSelector app=b matches none; default/a has app=a.\n"},
		{"an Egress of no Namespace",
			edge + pool + pod + service + egress("namespaceSelector: {matchLabels: {team: shops}}"), 0,
			"(1) Egress out applies to no Pod: namespaceSelector team=shops matches no Namespace; " +
				"shop has team=shop.\n"},
		{"an Egress of an empty Namespace",
			edge + pool + pod + service + egress("namespaceSelector: {matchLabels: {team: shop}}"), 0,
			"(1) Egress out applies to no Pod: the Namespaces with team=shop have none.\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, out, errs := call(t, c.yaml, "try", "-")
			if code != c.code || errs != "" {
				t.Errorf("status %d, want %d, %s%s", code, c.code, out, errs)
			}
			contains(t, "stdout", unwrapped(out), strings.Split(c.want, "|")...)
		})
	}
}

// An error names the file and line in which the author can find the mistake.
func TestTryNamesTheLineOfAMistake(t *testing.T) {
	first := write(t, "first.yaml", pod)
	for _, c := range []struct{ text, want string }{
		{
			"apiVersion: v1\nkind: Servce\nmetadata: {name: a}\n",
			":2: a: kind: unknown kind \"Servce\"; did you mean \"Service\"?\n",
		},
		{
			"apiVersion: v1\nkind: service\nmetadata: {name: a}\n",
			":2: a: kind: unknown kind \"service\"; did you mean \"Service\"?\n",
		},
		{
			"apiVersion: extensions/v1beta1\nkind: Deployment\nmetadata: {name: a}\n",
			":2: a: kind: found Deployment with apiVersion extensions/v1beta1, allowed: apps/v1\n",
		},
		{
			"apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec:\n  selectors: {app: a}\n",
			":5: Service a: spec.selectors: unknown field; did you mean \"selector\"?\n",
		},
		{"# Two\n---\nkind: ConfigMap\napiVersion: v1\n---\nkind: [\n", ":6: not YAML: "},
		{
			"apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: Service\n  metadata: {name: a}\n" +
				"  spec:\n    ports: [{port: 80000}]\n",
			":8: Service default/a: spec.ports[0].port: ",
		},
	} {
		path := write(t, "second.yaml", c.text)
		if code, out, errs := call(t, "", "try", "-f", first, "-f", path); code != 2 || out != "" ||
			!strings.Contains("\n"+errs, "\n"+path+c.want) {
			t.Errorf("%s\nstatus %d, %s%s\nwant %s", c.text, code, out, errs, c.want)
		}
		for _, args := range [][]string{{"run", first}, {"fmt", first}} {
			code, _, errs := call(t, "", args...)
			if code != 2 || !strings.Contains(errs, first+": this is a manifest") ||
				!strings.Contains(errs, "towtank try ") {
				t.Errorf("%s: status %d, %s", args, code, errs)
			}
		}
	}
	if code, _, errs := call(t, "", "try", "-"); code != 2 ||
		!strings.HasPrefix(errs, "stdin: found no Kubernetes object") {
		t.Errorf("nothing: status %d, %s", code, errs)
	}
	if code, out, errs := call(t, "", "try", filepath.Dir(first)); code != 0 || !strings.Contains(out, "default/a") {
		t.Errorf("a directory: status %d, %s%s", code, out, errs)
	}
}

// write creates a temporary file, and returns its path.
func write(t *testing.T, name, text string) string {
	t.Helper()
	return filepath.Join(dir(t, map[string]string{name: text}), name)
}

// kubectl apply -f does not know kustomizations either.
func TestTryOfAKustomization(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "kustomization.yaml")
	if err := os.WriteFile(path, []byte("resources: [web.yaml]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	code, _, errs := call(t, "", "try", dir)
	if code != 2 || !strings.Contains(errs, "kubectl kustomize "+dir+" | towtank try -") {
		t.Errorf("status %d, %s", code, errs)
	}
}
