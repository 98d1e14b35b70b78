package runner_test

import (
	"strings"
	"testing"

	"github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

const shopCluster = `nodes n1 n2 n3
label node/n2 egress=yes
external ext
pod default/billing node=n1 app=billing
pod default/web node=n2 app=web
apply shop.yaml
settle
`

// The marker of shopManifests has trailing spaces, which the parser must accept.
const shopManifests = "\n-- shop.yaml -- \t\n" + `apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: billing}
spec: {appliedTo: {podSelector: {matchLabels: {app: billing}}}, externalIPPool: pool}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  sessionAffinity: ClientIP
  selector: {app: web}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, targetPort: 8080, protocol: UDP}]
`

// The default report of a failed step names its cause or remedy, and nothing that did not contribute.
func TestFailureReportShowsTheCause(t *testing.T) {
	const toWeb = "probe default/billing -> svc/default/web:80 expect "
	const secondGateway = "label node/n3 egress=yes\nsettle\n"
	const remedy = `Add "option proxyAll=true"`
	for name, c := range map[string]struct{ options, steps, has, lacks string }{
		"node port": {options: "proxyAll=false", has: remedy,
			steps: "probe ext -> nodeport/n1/default/web:80 expect ok"},
		"Pod to node port": {options: "proxyAll=false", has: remedy,
			steps: "probe default/billing -> nodeport/n2/default/web:80 expect ok"},
		"Pod to ClusterIP": {options: "proxyAll=false", has: "n2 is off", lacks: "proxyAll|stale",
			steps: "node-down n2\n" + toWeb + "ok"},
		"not selected": {has: "podSelector is app=billing, and the Pod's labels are app=web. Label the Pod",
			steps: "probe default/web -> ext expect ok source=egress/billing"},
		"stream not selected": {has: "does not select Pod default/web",
			steps: "stream s default/web -> ext every=1s\nadvance 1s\nstream-stop s expect source=172.18.0.50"},
		"old change": {has: "FAIL", lacks: "settled",
			steps: "pod-delete default/web\nadvance 5s\n" + toWeb + "ok"},
		"recent change": {has: "Nothing has settled since line 11",
			steps: "pod-delete default/web\nadvance 5s\nnamespace new\n" + toWeb + "ok"},
		"new connection": {has: "ServiceLB", lacks: "existing entry|learned from|neigh .* is at",
			steps: "trace default/billing -> svc/default/web:53/udp"},
		"learned flow": {has: "learned from an earlier packet", steps: toWeb + "ok\n" + toWeb + "reject"},
		"conntrack of the switch": {has: `existing entry: zone \d+, udp .*:53, translated to udp .*:8080`,
			steps: "open c default/billing -> svc/default/web:53/udp\nsend c expect drop"},
		"conntrack of the host": {has: `existing entry: tcp .* dst=172.18.0.50`,
			steps: "open c default/billing -> ext\nsend c expect ok source=node/n1"},
		"conntrack of a stream": {has: `(?s)open connection lost.*existing entry.*n2 has no power`,
			steps: `stream s default/billing -> svc/default/web:80 every=1s flow=one
				pod default/new node=n3 app=web
				pod-ready default/web false
				settle
				node-down n2
				advance 3s
				stream-stop s expect lost=0`},
		"next hop that no Pod has": {has: `No Pod has the address 10.10.1.99`, lacks: "is down",
			steps: "host n1 : ip route add 198.51.100.0/24 via 10.10.1.99 dev gw0 onlink\n" +
				"probe node/n1 -> 198.51.100.7:80 expect ok"},
		"lost flows": {has: `Open vSwitch on n1 is down, or has lost its flows`,
			steps: "agent n1 kill\novs n1 restart\nprobe default/billing -> default/web expect ok"},
		"another proxy": {has: `label service.kubernetes.io/service-proxy-name`,
			steps: `patch svc default/web {"metadata":{"labels":{"service.kubernetes.io/service-proxy-name":"x"}}}` +
				"\nsettle\n" + toWeb + "ok"},
		"Egress without a tunnel": {options: "traffic=noEncap", has: `is on n2, but no tunnel leads there from n1`,
			steps: "probe default/billing -> ext expect ok"},
		"too few connections": {has: `2 backends need more connections, so add an option such as count=30`,
			steps: toWeb + "ok backends=default/web,default/billing"},
		"enough connections": {has: `never answered in 2 connections`, lacks: "add an option",
			steps: "probe default/billing -> svc/default/web:80 count=2 expect ok backends=default/web,default/billing"},
		"holder in its grace": {options: "leaveOnStop=false", has: `With agentGrace=5m0s, n2 keeps`,
			steps: secondGateway + "agent n2 kill\nadvance 30s\nexpect-owner 172.18.0.50 node=n3"},
		"status in the grace": {options: "leaveOnStop=false", has: `With agentGrace=5m0s, n2 keeps`,
			steps: secondGateway + "agent n2 kill\nadvance 30s\nexpect-status egress billing egressNode=n3"},
		"holder after its grace": {options: "leaveOnStop=false", has: "FAIL", lacks: "agentGrace",
			steps: secondGateway + "agent n2 kill\nadvance 6m\nexpect-owner 172.18.0.50 node=n1"},
		"isolated node": {
			has:   `Node n3 is cut off from all other nodes. The only healthy node of the pool is n2`,
			steps: secondGateway + "partition n3 | *\nadvance 30s\nexpect-owner 172.18.0.50 node=n3"},
		"neighbour": {has: `stale entry: 172.18.0.50 is at \S+, but that is n2`,
			steps: "probe default/billing -> ext expect ok\nnode-down n2\ntrace ext -> 172.18.0.50:80"},
	} {
		for _, datapath := range []string{lang.Kernel, lang.Userspace} {
			t.Run(name+"/"+datapath, func(t *testing.T) {
				g := gomega.NewWithT(t)
				options := "option datapath=" + datapath + " " + c.options + "\n"
				f, err := lang.Parse("shop.scenario", []byte(options+shopCluster+c.steps+shopManifests))
				g.Expect(err).NotTo(gomega.HaveOccurred())
				var text strings.Builder
				_, err = runner.Run(f, runner.Options{Seed: 1, NoEnd: true}, &report.Text{W: &text})
				g.Expect(err).NotTo(gomega.HaveOccurred())
				g.Expect(text.String()).To(gomega.MatchRegexp(c.has))
				if c.lacks != "" {
					g.Expect(text.String()).NotTo(gomega.MatchRegexp(c.lacks))
				}
			})
		}
	}
}
