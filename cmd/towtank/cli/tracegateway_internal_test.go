package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

const publicPool = `apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: c, ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: front, annotations: {service.antrea.io/external-ip-pool: public}}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: public}
spec:
  ipRanges: [{start: 203.0.113.50, end: 203.0.113.59}]
  subnetInfo: {gateway: 203.0.113.1, prefixLength: 24}
  nodeSelector: {matchLabels: {gateway: "yes"}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, externalIPPools: [public]}
`

const denyAll = `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
`

// The simulation has a router at a pool's gateway, wherever that is in the subnet, and with any addresses of the nodes.
func TestThePoolsGatewayIsSimulated(t *testing.T) {
	const node = `---
{apiVersion: v1, kind: Node, metadata: {name: gw, labels: {gateway: "yes"}},
  status: {addresses: [{type: InternalIP, address: %s}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: a-worker}}
`
	const info = "gateway: 203.0.113.1, prefixLength: 24"
	const vlan = "gateway: 203.0.113.254, prefixLength: 24, vlan: 7"
	for name, c := range map[string]struct{ info, nodes string }{
		"untagged":                 {info, ""},
		"VLAN":                     {vlan, ""},
		"untagged, with own nodes": {info, fmt.Sprintf(node, "192.168.7.1")},
		"VLAN, with own nodes":     {vlan, fmt.Sprintf(node, "192.168.7.1")},
		"VLAN beside the nodes":    {vlan, fmt.Sprintf(node, "203.0.112.1")},
		"the nodes' subnet":        {info, fmt.Sprintf(node, "203.0.113.11")},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			manifests := strings.Replace(publicPool, info, c.info, 1) + c.nodes
			open := filepath.Join(t.TempDir(), "open.yaml")
			closed := filepath.Join(t.TempDir(), "closed.yaml")
			g.Expect(os.WriteFile(open, []byte(manifests), 0o600)).To(Succeed())
			g.Expect(os.WriteFile(closed, []byte(manifests+denyAll), 0o600)).To(Succeed())
			for ends, want := range map[[2]string]string{
				{"web", "ext"}:                       `verdict: ok source=203.0.113.5. `,
				{"web", "198.51.100.7:443"}:          `verdict: ok source=203.0.113.5. `,
				{"web", "203.0.113.9:443"}:           `verdict: ok source=203.0.113.5. `,
				{"ext", "lb/default/front"}:          `verdict: ok `,
				{"198.51.100.7", "lb/default/front"}: `verdict: ok `,
			} {
				g.Expect(outputOf(t, exitOK, "trace", "--brief", open, ends[0], ends[1])).To(MatchRegexp(want))
				g.Expect(outputOf(t, exitOK, "trace", "--brief", closed, ends[0], ends[1])).
					To(ContainSubstring("verdict: drop"))
			}
			g.Expect(outputOf(t, exitOK, "try", open)).To(And(Not(MatchRegexp("[✗?]")),
				ContainSubstring("the gateway of ExternalIPPool public, answers")))
		})
	}
}

func TestAnIPv6GatewayIsSimulated(t *testing.T) {
	for _, vlan := range []string{"0", "7"} {
		manifests := strings.NewReplacer("203.0.113.1, prefixLength: 24", "203.0.113.1, prefixLength: 64, vlan: "+vlan).
			Replace(publicPool)
		file := filepath.Join(t.TempDir(), "six.yaml")
		manifests = strings.ReplaceAll(manifests, "203.0.113.", "2001:db8:7::a")
		NewWithT(t).Expect(os.WriteFile(file, []byte(manifests), 0o600)).To(Succeed())
		NewWithT(t).Expect(outputOf(t, exitOK, "trace", "--brief", file, "web", "[2001:db8:9::7]:443")).
			To(ContainSubstring("verdict: ok source=2001:db8:7::a5"))
	}
}

func TestTraceReportsAHolderWithoutItsRouter(t *testing.T) {
	for _, warning := range []string{"NoRouter", "NoLink"} {
		s, _ := gatewayShop(t, "", `agent * kill
patch egress out {"status":{"conditions":[{"type":"IPAssigned","status":"True","reason":"Assigned",`+
			`"warning":"`+warning+`","message":"the holder is cut off"}]}}`)
		NewWithT(t).Expect(traceCluster(t, s, "default/client", "ext")).
			To(MatchRegexp(`Egress out reports ` + warning + `: the holder is cut off.* verdict: unknown`))
	}
}
