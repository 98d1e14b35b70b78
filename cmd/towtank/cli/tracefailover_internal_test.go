package cli

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/diagnose/bundle"
)

// gatewayManifests give the client an Egress IP, and the Service front a load-balancer IP, on n2 or n4.
const gatewayManifests = `-- gateway.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec:
  ipRanges: [{start: 172.18.0.161, end: 172.18.0.170}]
  nodeSelector: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n2, n4]}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: client}}}, externalIPPool: pool, egressIP: 172.18.0.161}
---
apiVersion: v1
kind: Service
metadata: {name: front, annotations: {service.antrea.io/external-ip-pool: pool}}
spec: {type: LoadBalancer, selector: {app: client}, ports: [{port: 80, targetPort: 8080}]}
-- v6.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: six}
spec: {ipRanges: [{cidr: "fd00:18::a0/124"}], nodeSelector: {}}
`

// gatewayShop returns the shop with a fourth node and gatewayManifests, after the given commands.
func gatewayShop(t *testing.T, options, commands string) (*bundle.Source, *[]string) {
	scenario := strings.NewReplacer("tunnel=vxlan", "tunnel=vxlan "+options, "n2 n3", "n2 n3 n4").Replace(shopScenario)
	return realCluster(t, fmt.Sprintf(scenario, "apply gateway.yaml\nsettle\n"+commands)+gatewayManifests)
}

// traceCluster returns the brief trace of a connection in a running cluster, with white space normalised.
func traceCluster(t *testing.T, s *bundle.Source, from, to string) string {
	var out bytes.Buffer
	err := (&terminal{out: &out, err: &out}).trace(t.Context(), &inspectOptions{seed: 1}, s, traceDetail{brief: true},
		[]string{"the cluster", from, to})
	if err != nil {
		fmt.Fprintln(&out, err)
	}
	return strings.Join(strings.Fields(out.String()), " ")
}

// Each gateway fails in turn, so that one case has the addresses on a node that a fresh cluster would not choose.
func TestTraceFollowsTheRealHolder(t *testing.T) {
	for _, nodes := range [][2]string{{"n2", "n4"}, {"n4", "n2"}} {
		failed, holder := nodes[0], nodes[1]
		down := "node-down " + failed + "\nadvance "
		for name, c := range map[string]struct{ commands, note string }{
			"still ready": {down + "20s", failed + " is down, because the agent on n1 no longer hears it"},
			"not ready":   {down + "60s", failed + " is down, because its kubelet has stopped reporting"},
			"returned":    {down + "60s\nnode-up " + failed + "\nadvance 60s\nsettle", ""},
		} {
			t.Run(failed+" "+name, func(t *testing.T) {
				g := NewWithT(t)
				s, read := gatewayShop(t, "failback=false", c.commands)
				live := traceCluster(t, s, "default/client", "ext")
				g.Expect(*read).To(ConsistOf("n1", holder))
				file := bundleOf(t, s)
				for _, out := range []string{live, outputOf(t, exitOK, "trace", "--brief", file, "client", "ext")} {
					g.Expect(out).To(ContainSubstring("n1, " + holder + ": no difference"))
					g.Expect(out).To(MatchRegexp(`verdict: ok source=172.18.0.161 .*via=` + holder))
					g.Expect(out).To(ContainSubstring(c.note))
					g.Expect(strings.Contains(out, "is down")).To(Equal(c.note != ""), out)
				}
				g.Expect(traceCluster(t, s, "ext", "lb/default/front")).
					To(MatchRegexp(`ext sends ` + holder + ` .* verdict: ok`))
			})
		}
	}
}

func TestTraceToANodeThatIsDown(t *testing.T) {
	g := NewWithT(t)
	s, _ := gatewayShop(t, "", "node-down n2\nadvance 20s")
	g.Expect(traceCluster(t, s, "default/client", "default/web")).To(MatchRegexp(`n2 is down, .* verdict: drop`))
	g.Expect(traceCluster(t, s, "default/web", "default/client")).To(And(
		ContainSubstring("default/web is on n2, which is off."), ContainSubstring("verdict: drop")))
	g.Expect(outputOf(t, exitFailed, "try", bundleOf(t, s))).To(And(
		ContainSubstring("n2 is down, because"), Not(ContainSubstring("disagree"))))
}

func TestTraceWhileAllGatewaysAreDown(t *testing.T) {
	for options, want := range map[string]string{
		"strictEgress=false": `AssignmentError.* verdict: ok source=172.18.0.11 `,
		"strictEgress=true":  `AssignmentError.* verdict: drop`,
	} {
		s, _ := gatewayShop(t, options, "node-down n2\nnode-down n4\nadvance 30s")
		NewWithT(t).Expect(traceCluster(t, s, "default/client", "ext")).To(MatchRegexp(want))
	}
}

// An Egress whose pools share no node has several holders, which its status names only in conditions.
func TestACopyKeepsEachHolderOfAnEgress(t *testing.T) {
	scenario := strings.NewReplacer("tunnel=vxlan", "tunnel=vxlan failback=false", "n2 n3", "n2 n3 n4",
		"externalIPPool: pool, egressIP: 172.18.0.161", "externalIPPools: [pool, six]",
		`"fd00:18::a0/124"}], nodeSelector: {}`,
		"172.18.0.192/28}], nodeSelector: {matchLabels: {kubernetes.io/hostname: n1}}",
	).Replace(shopScenario + gatewayManifests)
	const failover = "apply v6.yaml\napply gateway.yaml\nsettle\nnode-down %s\nadvance 60s\nnode-up %[1]s\nadvance 60s"
	for failed, holder := range map[string]string{"n2": "n4", "n4": "n2"} {
		s, _ := realCluster(t, fmt.Sprintf(scenario, fmt.Sprintf(failover, failed)))
		NewWithT(t).Expect(outputOf(t, exitOK, "get", bundleOf(t, s), "egress")).To(ContainSubstring(" n1," + holder))
	}
}

// The simulation must not pass a connection through a holder that the cluster does not have.
func TestTraceInventsNoHolder(t *testing.T) {
	s, _ := gatewayShop(t, "", `agent * kill
patch egress out {"status":{"egressNode":null,"egressIP":null,"egressIPs":null,"conditions":null}}`)
	NewWithT(t).Expect(traceCluster(t, s, "default/client", "ext")).
		To(MatchRegexp(`Egress out is on no node, but the simulated agents put it on n.* verdict: unknown`))
}

func TestAnIPv6PoolAddsNoFamilyToACluster(t *testing.T) {
	s, _ := gatewayShop(t, "", "apply v6.yaml\nsettle")
	g := NewWithT(t)
	g.Expect(traceCluster(t, s, "default/client", "[2001:db8::7]:443")).To(And(
		ContainSubstring("default/client has only the address 10.10.1.2."), ContainSubstring("verdict: drop")))
	g.Expect(outputOf(t, exitOK, "try", "--scenario", bundleOf(t, s))).NotTo(ContainSubstring("ip=dual"))
}

const unusedEgresses = `apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: c, image: c}]}
---
apiVersion: v1
kind: Pod
metadata: {name: m8, labels: {app: m8}}
spec: {hostNetwork: true, containers: [{name: c, image: c}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: partner}
spec:
  appliedTo: {podSelector: {matchLabels: {app: web}}}
  egressIP: 172.18.0.60
  to: [{cidr: 203.0.113.0/24, except: [203.0.113.8/29]}]
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: host}
spec: {appliedTo: {podSelector: {matchLabels: {app: m8}}}, egressIP: 172.18.0.61}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: unrelated}
spec: {appliedTo: {podSelector: {matchLabels: {app: job}}}, egressIP: 172.18.0.62}
`

func TestTraceSaysWhyAnEgressDoesNotApply(t *testing.T) {
	g := NewWithT(t)
	file := filepath.Join(t.TempDir(), "egresses.yaml")
	g.Expect(os.WriteFile(file, []byte(unusedEgresses), 0o600)).To(Succeed())
	const partner = "Egress partner selects default/web, but its spec.to does not include "
	for args, want := range map[[2]string]string{
		{"web", "198.51.100.7:443"}: partner + "198.51.100.7: it has 203.0.113.0/24 except 203.0.113.8/29.",
		{"web", "203.0.113.9:443"}:  partner + "203.0.113.9:",
		{"m8", "203.0.113.7:443"}:   "Egress host selects default/m8, but no Egress applies to a Pod with hostNetwork.",
	} {
		g.Expect(outputOf(t, exitOK, "trace", "--brief", file, args[0], args[1])).
			To(And(ContainSubstring(want), Not(ContainSubstring("unrelated"))))
	}
	g.Expect(outputOf(t, exitOK, "try", file)).To(ContainSubstring(
		"Egress host applies to no Pod: it selects only Pods with hostNetwork, such as default/m8,"))
	g.Expect(outputOf(t, exitFailed, "try", "--strict", file)).To(ContainSubstring(
		"Egress host: spec.appliedTo selects only Pods with hostNetwork"))
}

func TestTraceWithoutAFileUsesTheCurrentContext(t *testing.T) {
	g := NewWithT(t)
	file := kubeconfigOf(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"items": []}`) })
	text, err := os.ReadFile(file)
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(os.WriteFile(file, append(text, "current-context: real\n"...), 0o600)).To(Succeed())
	t.Setenv("KUBECONFIG", file)
	t.Chdir(t.TempDir())
	g.Expect(os.Mkdir("web", 0o700)).To(Succeed())
	for _, args := range [][]string{{"web", "db"}, {"shop/web -> ext"}, {"web", "ext", "sport=40001", "df"}} {
		g.Expect(outputOf(t, exitUnavailable, append([]string{"trace"}, args...)...)).
			To(HavePrefix("no agent of Towtank runs in the cluster at "))
	}
	g.Expect(outputOf(t, exitInvalid, "trace", "shop.yaml", "web")).To(ContainSubstring("usage"))
	g.Expect(outputOf(t, exitInvalid, "trace", "missing", "web", "db")).To(HavePrefix("open missing:"))

	g.Expect(os.Mkdir("report", 0o700)).To(Succeed())
	for _, name := range []string{"client", "report/bundle.json", "report/objects.json"} {
		g.Expect(os.WriteFile(name, nil, 0o600)).To(Succeed())
	}
	for _, file := range []string{"client", "report", "./web"} {
		g.Expect(outputOf(t, exitInvalid, "trace", file, "db")).To(ContainSubstring("usage"))
	}
	args := os.Args
	t.Cleanup(func() { os.Args = args })
	os.Args = []string{"kubectl-towtank"}
	g.Expect(outputOf(t, exitUnavailable, "trace", "client", "ext")).To(HavePrefix("no agent of Towtank runs"))
	g.Expect(outputOf(t, exitInvalid, "trace", "report", "db")).To(ContainSubstring("usage"))
}

// The guide sends the reader to the column PROBLEM, for kubectl and for towtank get.
func TestGetEgressShowsTheProblem(t *testing.T) {
	file := filepath.Join(t.TempDir(), "egress.yaml")
	manifests := strings.Replace(unusedEgresses, "egressIP: 172.18.0.62", "externalIPPool: missing", 1)
	NewWithT(t).Expect(os.WriteFile(file, []byte(manifests), 0o600)).To(Succeed())
	NewWithT(t).Expect(outputOf(t, exitOK, "get", file, "egress", "unrelated")).
		To(MatchRegexp(`^NAME EGRESSIP NODE MESSAGE PROBLEM unrelated .* does not exist AllocationError$`))
}
