package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/lib/slow"
)

// web runs on n2, and only client and 203.0.113.0/24 may connect to it. Service both also leads to db, which anyone may
// connect to.
const exposedManifests = `---
apiVersion: v1
kind: Service
metadata: {name: cluster}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: local}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  externalIPs: [198.51.100.1]
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30081}]
---
apiVersion: v1
kind: Service
metadata: {name: local-db}
spec:
  externalTrafficPolicy: Local
  externalIPs: [198.51.100.2]
  selector: {app: db}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: both}
spec: {type: NodePort, selector: {tier: back}, ports: [{port: 80, targetPort: 8080, nodePort: 30082}]}
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {type: NodePort, selector: {app: none}, ports: [{port: 80, nodePort: 30083}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: client}}}, {ipBlock: {cidr: 203.0.113.0/24}}]}]
`

// exposedShop returns a bundle of the shop with these Services, whose agents have some options.
func exposedShop(t *testing.T, options string) string {
	scenario := strings.NewReplacer("tunnel=vxlan", "tunnel=vxlan "+options, "n2 app=web", "n2 app=web tier=back",
		"n2 app=db", "n2 app=db tier=back").Replace(shopScenario)
	s, _ := realCluster(t, fmt.Sprintf(scenario, "pod default/near node=n2 app=client\nsettle")+exposedManifests)
	return bundleOf(t, s)
}

// expectTraces checks the output of trace for each line of arguments, and that the exit status is 1 exactly if the
// verdict is unknown.
func expectTraces(t *testing.T, file string, want map[string]string) {
	for args, pattern := range want {
		t.Run(args, func(t *testing.T) {
			code := exitOK
			if strings.Contains(pattern, "verdict: unknown") {
				code = exitFailed
			}
			got := outputOf(t, code, append([]string{"trace", file}, strings.Fields(args)...)...)
			if !regexp.MustCompile(pattern).MatchString(got) {
				t.Errorf("want %s in\n%s", pattern, got)
			}
		})
	}
}

// The sources are those of docs/reference/policies.md, for an agent without proxyAll.
func TestTraceBesideKubeProxy(t *testing.T) {
	slow.Test(t)
	file := exposedShop(t, "proxyAll=false skipServices=default/db")
	expectTraces(t, file, map[string]string{
		"default/client web":                         `verdict: ok source=10.10.1.2 `,
		"default/client db":                          `KUBE-SERVICES .* verdict: ok source=10.10.1.1 `,
		"default/near nodeport/n2/default/cluster":   `kube-proxy serves .* verdict: ok source=10.10.2.4 `,
		"default/client nodeport/n1/default/cluster": `verdict: drop .* deny ingress 10.10.1.1 `,
		// With proxyAll the endpoint sees the client, and allows it.
		"203.0.113.7 node/n2:30080":           `verdict: drop .* deny ingress 10.10.2.1 `,
		"203.0.113.7 node/n2:30081":           `verdict: ok source=203.0.113.7 `,
		"203.0.113.7 node/n1:30081":           `n1 has no endpoint of its own.* verdict: drop`,
		"203.0.113.7 node/n1:30083":           `verdict: reject`,
		"node/n2 node/n2:30081":               `verdict: ok source=10.10.2.1 `,
		"ext node/n2:30082":                   `depends on the endpoint that is picked.* verdict: unknown$`,
		"node/n2 web":                         `kube-proxy serves .* verdict: ok source=10.10.2.1 `,
		"default/client 198.51.100.2:80":      `ok .* has clusterCIDR set.* but drop .* verdict: unknown$`,
		"default/near gateway/n2:30080":       `depends on its mode and its nodePortAddresses.* verdict: unknown$`,
		"ext svc/default/web":                 `only if it has a route to a node.* verdict: unknown$`,
		"203.0.113.7 198.51.100.1:80":         `depends on the node .* \(default/web\) at n2.* verdict: unknown$`,
		"203.0.113.7 198.51.100.1:80 next=n2": `verdict: ok source=203.0.113.7 `,
	})
	NewWithT(t).Expect(outputOf(t, exitFailed, "trace", "--json", file, "ext", "node/n2:30082")).
		To(ContainSubstring(`"got":{"verdict":"unknown"}`))
	ipvs := editedBundle(t, file, map[string][2]string{"nodes/n2/node.json": {`"links":[`,
		`"links":[{"Name":"kube-ipvs0"},`}})
	expectTraces(t, ipvs, map[string]string{"node/n2 node/n2:30081": `IPVS mode.* verdict: unknown$`})
}

func TestTraceWithProxyAll(t *testing.T) {
	expectTraces(t, exposedShop(t, ""), map[string]string{
		"203.0.113.7 node/n2:30080": `verdict: ok source=203.0.113.7 `,
		// Table 31 is only consulted. OVS prints its flow without actions as if it dropped the packet.
		"default/client both": `table 31 NodePortMark \S+ \(no actions; the packet continues\) .* verdict: ok `,
		"node/n1 both":        `depends on the endpoint that is picked.* verdict: unknown$`,
	})
}

const named = `apiVersion: v1
kind: Node
metadata: {name: n1}
status: {addresses: [{type: InternalIP, address: 192.168.7.1}, {type: ExternalIP, address: 203.0.113.99}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: c, image: c, ports: [{containerPort: 5432}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {nodeName: n1, containers: [{name: c, image: c, ports: [{containerPort: 8080, hostPort: 4317}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {}}, {ipBlock: {cidr: 203.0.113.0/24}}]}]
  egress: [{to: [{ipBlock: {cidr: 203.0.113.0/24}}]}]
`

func namedManifests(t *testing.T) string {
	file := filepath.Join(t.TempDir(), "shop.yaml")
	NewWithT(t).Expect(os.WriteFile(file, []byte(named), 0o600)).To(Succeed())
	return file
}

func TestTraceResolvesNames(t *testing.T) {
	const web = `^trace shop/client -> svc/shop/web(:80)? .* verdict: ok`
	const db = `^trace shop/client -> shop/db-1:5432/tcp .* verdict: ok`
	file := namedManifests(t)
	expectTraces(t, file, map[string]string{
		"-n shop client web":                            web,
		"-n shop pod/client svc/web:80":                 web,
		"-n shop shop/client web.shop":                  web,
		"-n shop client web.shop.svc:80":                web,
		"-n shop client web.shop.svc.cluster.local.":    web,
		"-n shop client db-1.db":                        db,
		"-n shop client db-1.db.shop.svc.cluster.local": db,
		"-n shop client db-1:5432/tcp":                  db,
		"default/client db":                             `-> default/db-0:5432/tcp .* resolves to 2 endpoints`,
	})
	for to, want := range map[string]string{
		"web.shop": "no Service or Pod has the name web.shop",
		"db-2.db":  "no ready endpoint with the hostname db-2",
	} {
		NewWithT(t).Expect(outputOf(t, exitInvalid, "trace", file, "default/client", to)).To(ContainSubstring(want))
	}
	expectTraces(t, "builtin:tour/first.scenario",
		map[string]string{"client web": `^trace default/client -> svc/default/web`})
}

func TestTraceOfHostPortsAndOutsideAddresses(t *testing.T) {
	expectTraces(t, namedManifests(t), map[string]string{
		"default/client node/n1:4317":    `verdict: ok .* backends=default/web:8080`,
		"203.0.113.7 node/n1:4317":       `verdict: ok source=203.0.113.7 .* backends=default/web:8080`,
		"198.51.100.7 node/n1:4317":      `NetworkPolicy default/web.* verdict: drop`,
		"default/web 203.0.113.7:53/udp": `assumed to be an outside host that answers.* verdict: ok `,
		"default/web 203.0.113.99:443":   `belongs to Node n1.* verdict: unknown$`,
		"default/web 198.51.100.7:443":   `NetworkPolicy default/web.* verdict: drop`,
	})
}
