package cli

import (
	"os"
	"path/filepath"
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

// The simulation has no router at a pool's gateway. That is no evidence of a drop, but a policy is.
func TestAGatewayThatIsNotSimulated(t *testing.T) {
	g := NewWithT(t)
	open := filepath.Join(t.TempDir(), "open.yaml")
	closed := filepath.Join(t.TempDir(), "closed.yaml")
	g.Expect(os.WriteFile(open, []byte(publicPool), 0o600)).To(Succeed())
	g.Expect(os.WriteFile(closed, []byte(publicPool+denyAll), 0o600)).To(Succeed())
	for _, ends := range [][2]string{
		{"web", "ext"}, {"web", "198.51.100.7:443"}, {"ext", "lb/default/front"}, {"198.51.100.7", "lb/default/front"},
	} {
		g.Expect(outputOf(t, exitFailed, "trace", "--brief", open, ends[0], ends[1])).
			To(MatchRegexp(`its gateway 203.0.113.1 is not simulated.* verdict: unknown`))
		g.Expect(outputOf(t, exitOK, "trace", "--brief", closed, ends[0], ends[1])).
			To(And(ContainSubstring("verdict: drop"), Not(ContainSubstring("gateway 203.0.113.1"))))
	}
	g.Expect(outputOf(t, exitOK, "try", open)).To(And(Not(ContainSubstring("✗")),
		MatchRegexp(`Service default/front answers from 203.0.113.5. by the gateway 203.0.113.1`)))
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
