//go:build linux

package operator

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/internal/remote"
)

// poolRouter is the gateway of the test's pool. The namespace of the test answers for it.
const poolRouter = "192.168.77.253"

const poolManifests = `{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: shop},
  spec: {ipRanges: [{start: 192.168.77.240, end: 192.168.77.249}], nodeSelector: {},
    subnetInfo: {gateway: ` + poolRouter + `, prefixLength: 24}}}
---
{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: shop},
  spec: {externalIPPool: shop, appliedTo: {podSelector: {matchLabels: {app: client}}}}}
---
{apiVersion: v1, kind: Service,
  metadata: {name: front, namespace: shop, annotations: {service.antrea.io/external-ip-pool: shop}},
  spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}`

// towtank check must fail during each outage, name its cause, and pass again after the repair.
func TestDiagnoseOutages(t *testing.T) {
	c := newShop(t, "web", "lost")
	api, err := remote.Connect("", "")
	c.Expect(err).NotTo(HaveOccurred())
	web, _, err := api.Peer("shop", "web")
	c.Expect(err).NotTo(HaveOccurred())
	c.Expect(web.Serve(peer.Port{Proto: "tcp", Port: 8080, Name: "web"})).To(Succeed())
	const addRouter = "ip address replace " + poolRouter + "/32 dev lo"
	const removeRouter = "ip address del " + poolRouter + "/32 dev lo"
	c.run(addRouter)
	t.Cleanup(func() { _, _ = c.try(removeRouter) }) // it is gone if the test fails during that outage
	c.apply(poolManifests)
	t.Cleanup(func() { c.run("kubectl delete egress/shop externalippool/shop") })
	c.expectCheck(true, "✓ Load balancer: shop/front answers this machine", "✓ Controller: ")

	c.run(removeRouter)
	c.expectCheck(false, "✗ Egress: Egress shop: NoRouter", "✗ Load balancer: Service shop/front: NoRouter")
	c.expectTrace("203.0.113.7 lb/shop/front", "NoRouter", "verdict: unknown")
	c.run(addRouter)
	c.expectCheck(true)

	// The agent would create a deleted link again, but not after a DEL.
	container := c.run(`../node 2 ovs-vsctl --bare --columns=external_ids list Port -- --columns=external_ids \
		list Interface | grep -m1 'towtank-pod=lost ' | grep -o 'towtank-container-id=[^ ]*' | cut -d= -f2`)
	c.run(`echo '{"cniVersion": "1.0.0", "name": "towtank", "type": "towtank-cni"}' | ../node 2 env CNI_COMMAND=DEL ` +
		"CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin CNI_CONTAINERID=" + container + " /opt/cni/bin/towtank-cni")
	c.expectCheck(false, "✗ Interfaces: a running Pod has no interface on node2 (shop/lost)")
	c.expectTrace("shop/client svc/shop/lost", "Pod shop/lost runs, but has no interface on node2", "verdict: drop")
	c.run("kubectl -n shop delete pod lost")
	c.expectCheck(true)

	const scale = "kubectl -n kube-system scale deployment/towtank-controller --replicas="
	c.run(scale + "0")
	t.Cleanup(func() { c.run(scale + "2") })
	c.expectCheck(false, "✗ Controller: no controller has renewed the Lease")
	c.run(`kubectl -n shop expose pod web --name late --type=LoadBalancer --port=80 &&
		kubectl -n shop annotate service late service.antrea.io/external-ip-pool=shop`)
	c.expectCheck(false, "✗ Load balancer: Service shop/late is <pending>: NoAddress")
	c.expectTrace("203.0.113.7 lb/shop/late", "has no load-balancer IP", "verdict: unknown")
	c.run("kubectl -n shop delete service late")
	c.run(scale + "2")
	c.expectCheck(true)
}

// expectCheck repeats towtank check until it passes or fails as wanted, and prints all the given texts.
func (c *cluster) expectCheck(passes bool, texts ...string) {
	c.t.Helper()
	c.Eventually(func(g Gomega) {
		out, err := c.try("towtank check")
		g.Expect(err == nil).To(Equal(passes), out)
		for _, text := range texts {
			g.Expect(out).To(ContainSubstring(text))
		}
	}, 3*time.Minute, time.Second).Should(Succeed())
}

func (c *cluster) expectTrace(ends string, texts ...string) {
	c.t.Helper()
	out, _ := c.try("towtank trace --brief " + ends) // the exit status follows from the verdict
	for _, text := range texts {
		c.Expect(out).To(ContainSubstring(text))
	}
}
