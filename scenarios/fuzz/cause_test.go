package fuzz_test

import (
	"fmt"
	"testing"

	"github.com/onsi/gomega"

	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
)

// shop is a cluster into which a test inserts its failing steps. No failure needs the Pod default/unrelated, whose
// removal changes the addresses of other Pods.
const shop = `nodes n1 n2 n3
label node/n2 egress=yes
label node/n3 egress=yes
external firewall
pod default/unrelated node=n1
pod default/billing node=n1 app=billing
pod default/web node=n1 app=web
apply egress.yaml
apply web.yaml
settle
%s
-- egress.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: billing}
spec: {appliedTo: {podSelector: {matchLabels: {app: billing}}}, externalIPPool: pool}
-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 9090}]}
-- typo.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: typo}
spec: {podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: biling}}}]}]}
-- deny.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}}
`

func TestShrinkKeepsTheCause(t *testing.T) {
	slow.Test(t)
	const toWeb = "probe default/billing -> svc/default/web expect ok"
	const powerOff = "node-down owner/172.18.0.50\n"
	for name, c := range map[string]struct {
		steps, why string
		keeps      []string
	}{
		"early probe": {
			powerOff + "probe default/billing -> firewall expect ok source=172.18.0.50",
			"n2 is off", []string{powerOff, "kind: Egress", "nodes n1 n2 n3"},
		},
		"stream": {
			"stream s default/billing -> firewall every=500ms\n" + powerOff + "advance 3s\nstream-stop s expect lost=0",
			"n2 is off", []string{powerOff, "kind: Egress"},
		},
		"targetPort": {
			toWeb, "no process listens on port 9090 there. Service default/web has targetPort 9090",
			[]string{"targetPort: 9090", "pod default/web"},
		},
		"not ready": {
			"pod-ready default/web false\nsettle\n" + toWeb,
			"default/web is not ready", []string{"pod-ready"},
		},
		"policy": {
			"apply deny.yaml\nsettle\nprobe default/billing -> default/web expect ok",
			"default/deny denies", []string{"kind: NetworkPolicy"},
		},
		"not selected": {
			"probe default/web -> firewall expect ok source=172.18.0.50",
			"does not select Pod default/web", []string{"app: billing", "app=web"},
		},
		"label": {
			"pod-delete default/web\npod default/w node=n1 app=wbe\nsettle\n" + toWeb,
			"default/w has app=wbe", []string{"app=wbe"},
		},
		"policy rule": {
			"apply typo.yaml\nsettle\nprobe default/billing -> default/web expect ok",
			"default/typo denies", []string{"app: biling", "app=billing"},
		},
		// The explanation names both Pods, but one shows the cause.
		"two not ready": {
			"pod default/z-unrelated node=n1 app=web ready=false\npod-ready default/web false\nsettle\n" + toWeb,
			"default/web is not ready", []string{"pod-ready"},
		},
		"source of a stream": {
			"stream s default/billing -> firewall every=500ms\nadvance 1s\ndelete egress billing\nadvance 1s\n" +
				"stream-stop s expect source=172.18.0.50",
			"met the expectation until", []string{"kind: ExternalIPPool", "delete egress"},
		},
		"status": {
			"label node/n2 egress-\nlabel node/n3 egress-\nsettle\nexpect-status egress billing status.egressNode=n2",
			"Egress billing reports", []string{"kind: ExternalIPPool", "matchLabels"},
		},
		"holder": {"expect-owner 172.18.0.50 node=n1", "nodes of the pool are n2, n3", []string{"label node/n2"}},
	} {
		t.Run(name, func(t *testing.T) {
			g := gomega.NewWithT(t)
			f, err := lang.Parse("shop.scenario", fmt.Appendf(nil, shop, c.steps))
			g.Expect(err).NotTo(gomega.HaveOccurred())
			small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: 1, Within: 10 * fuzz.DefaultShrink})
			g.Expect(err).NotTo(gomega.HaveOccurred())
			text := string(small.File.Format())
			t.Log(text)
			g.Expect(small.Finding.Text).To(gomega.ContainSubstring(c.why))
			g.Expect(text).NotTo(gomega.ContainSubstring("unrelated"))
			for _, part := range c.keeps {
				g.Expect(text).To(gomega.ContainSubstring(part))
			}
		})
	}
}

// Two faults lose the same connection, and violate the same rule with the same message. The packet meets the iptables
// rule first, so the shrunk file must keep that rule, whichever step comes first.
func TestShrinkKeepsHowThePacketEnds(t *testing.T) {
	const rule = "host n1 : iptables -t raw -I PREROUTING -d 172.18.0.101 -j DROP\n"
	const route = "host n1 : ip route add blackhole 172.18.0.101/32\n"
	for _, faults := range []string{rule + route, route + rule} {
		g := gomega.NewWithT(t)
		text := "option hostRulesFirst=false\nnodes n1\nexternal ext\npod default/a node=n1\nsettle\n" +
			faults + "settle\n"
		f, err := lang.Parse("lost.scenario", []byte(text))
		g.Expect(err).NotTo(gomega.HaveOccurred())
		small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: 1, Within: 10 * fuzz.DefaultShrink})
		g.Expect(err).NotTo(gomega.HaveOccurred())
		g.Expect(string(small.File.Format())).To(gomega.ContainSubstring(rule))
		g.Expect(string(small.File.Format())).NotTo(gomega.ContainSubstring(route))
	}
}
