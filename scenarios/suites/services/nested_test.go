package services

import (
	"fmt"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

const nestedServices = `
apiVersion: v1
kind: Service
metadata: {name: inner}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.50
  internalTrafficPolicy: %s
  externalTrafficPolicy: %s
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
status: {loadBalancer: {ingress: [{ip: 192.0.2.50}]}}
---
apiVersion: v1
kind: Service
metadata: {name: outer}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.60
  internalTrafficPolicy: %s
  externalTrafficPolicy: %s
  ports: [{port: 80, nodePort: 30060}]
status: {loadBalancer: {ingress: [{ip: 192.0.2.60}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outer-1, labels: {kubernetes.io/service-name: outer}}
addressType: IPv4
ports: [{name: "", port: 80}]
endpoints: [{addresses: [%s], nodeName: n1}]
`

// The endpoint of the Service outer is an address of the Service inner, whose only endpoint is on n1:
//
//	p1, p2, n1, n2, ext ──► outer ──► inner (ClusterIP 10.96.0.50, load balancer 192.0.2.50) ──► a on n1
//
// The node that handles the connection applies the traffic policies of both Services. It applies those of outer as
// usual. For inner, it treats every client as a client inside the cluster.
var _ = DescribeTable("A Service whose endpoint is another Service follows the policies of both", SpecPriority(1),
	func(internal, external string) {
		k := harness.Start(tank.With(proxyAll)).AddExternal("ext").
			CreatePod("default/a", "n1", tank.Labels{"app": "web"})
		k.CreatePod("default/p1", "n1").CreatePod("default/p2", "n2")
		for _, innerInternal := range []string{"Cluster", "Local"} {
			for _, innerExternal := range []string{"Cluster", "Local"} {
				for _, endpoint := range []string{"10.96.0.50", "192.0.2.50"} {
					By(fmt.Sprintf("leading to %s, which is %s and %s", endpoint, innerInternal, innerExternal))
					k.Apply(fmt.Sprintf(nestedServices, innerInternal, innerExternal, internal, external, endpoint))
					expectNested(k, internal, external, endpoint == "10.96.0.50" && innerInternal == "Local")
				}
			}
		}
	},
	EntryDescription("with the internal policy %s and the external policy %s"),
	Entry(nil, "Cluster", "Cluster"), Entry(nil, "Cluster", "Local"),
	Entry(nil, "Local", "Cluster"), Entry(nil, "Local", "Local"),
)

func expectNested(k *tank.Tank, internal, external string, innerIsLocal bool) {
	for _, node := range []string{"n1", "n2"} {
		under := func(policy string) types.GomegaMatcher {
			if node != "n1" && (policy == "Local" || innerIsLocal) {
				return tank.BeDropped()
			}
			return tank.BeAnsweredBy("default/a")
		}
		for _, client := range []string{"default/p" + node[1:], "node/" + node} {
			Expect(k.Connection(client, "10.96.0.60:80")).To(under(internal))
			// The external policy does not apply to clients inside the cluster.
			Expect(k.Connection(client, "192.0.2.60:80")).To(under("Cluster"))
			Expect(k.Connection(client, "node/"+node+":30060")).To(under("Cluster"))
		}
		Expect(k.Connection("ext", "192.0.2.60:80", "next="+node)).To(under(external))
		Expect(k.Connection("ext", "node/"+node+":30060")).To(under(external))
	}
}
