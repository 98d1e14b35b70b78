//go:build linux

package main

import (
	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/lib/version"
)

// domains checks a rule with domainNames against the cluster's CoreDNS, from the Pods of both nodes.
func (o *operator) domains() {
	const (
		crd = `"$(go list -m -f '{{.Dir}}' sigs.k8s.io/network-policy-api)"/config/crd/experimental/` +
			"policy.networking.k8s.io_clusternetworkpolicies.yaml"
		objects = "sed s/OUTSIDE/" + outsideIP + "/ e2e/kubeadm/testdata/domains.yaml"
	)
	o.createShop(version.Image)
	o.run("kubectl apply --server-side -f %s", crd)
	// The second command fails for an object that has no conditions yet.
	o.run("kubectl wait --for='jsonpath={.status.conditions[0].type}' -f %s", crd)
	o.run("kubectl wait --for=condition=Established -f %s", crd)
	o.run("%s | kubectl apply -f -", objects)
	for _, client := range []string{"client1", "client2"} {
		toOutside := path{from: client, to: "outside"}
		o.Eventually(o.dial).WithArguments(toOutside).Should(HaveField("Verdict", peer.Drop), "before %s asks", client)
		o.Eventually(o.hosts[client].peer.Resolve).WithArguments("outside.default.svc.cluster.local.").
			Should(ConsistOf(o.hosts["outside"].ip))
		o.Expect(o.probe(toOutside).Verdict).To(Equal(peer.OK), "after %s has asked", client)
	}
	o.Expect(o.dial(path{from: "web1", to: "outside"}).Verdict).To(Equal(peer.Drop), "a Pod that has not asked")
	o.run("%s | kubectl delete -f -", objects)
	o.Eventually(o.dial).WithArguments(path{from: "web1", to: "outside"}).Should(HaveField("Verdict", peer.OK))
}
