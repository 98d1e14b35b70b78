package services

import (
	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
)

var _ = Describe("Behind the node's firewall, a Service", func() {
	// ban is an administrator's rule against ext. It comes after all other rules.
	const ban = "host n1 : iptables -A FORWARD -s 172.18.0.101 -j DROP"
	const unban = "host n1 : iptables -D FORWARD -s 172.18.0.101 -j DROP"
	// fixedPort keeps real nodes from comparing a connection with the reference model, which knows no bans.
	const fixedPort = "sport=3000"

	It("ignores the rules of a removed kube-proxy, but not its source ranges or a ban", func() {
		// On dirty nodes, kube-proxy's rules drop both addresses.
		k := cluster(proxyAll, "dirty=true").Do("external far ip=172.18.5.5")
		k.Apply(service("type: LoadBalancer, loadBalancerSourceRanges: [172.18.0.0/24], "+selector+", "+port80) +
			"status: {loadBalancer: {ingress: [{ip: 192.0.2.12}, {ip: 192.0.2.11}]}}\n")
		for _, to := range []string{"192.0.2.12:80", "192.0.2.11:80"} {
			Expect(k.Connection("ext", to)).To(tank.BeAnswered())
			Expect(k.Connection("far", to)).To(tank.BeDropped())
		}
		k.Do(ban).RestartAgent("n1")
		Expect(k.Connection("ext", "192.0.2.12:80", fixedPort)).To(tank.BeDropped())
		Expect(k.Do(unban).Connection("ext", "192.0.2.12:80")).To(tank.BeAnswered())
	})

	It("is not stopped by a rule against link-local addresses, but by a ban", func() {
		k := cluster(proxyAll).Apply(service("type: NodePort, externalIPs: [192.0.2.20], " + selector + ", " + port80))
		toNodePort := k.Connection("ext", "nodeport/n1/default/web")
		toExternalIP := k.Connection("ext", "192.0.2.20:80")
		k.Settle().Do("host n1 : iptables -I FORWARD -d 169.254.0.0/16 -j DROP").RestartAgent("n1")
		Expect(toNodePort).To(tank.BeAnswered())
		Expect(toExternalIP).To(tank.BeAnswered())
		k.Do(ban).RestartAgent("n1")
		Expect(k.Connection("ext", "nodeport/n1/default/web", fixedPort)).To(tank.BeDropped())
		Expect(k.Connection("ext", "192.0.2.20:80", fixedPort)).To(tank.BeDropped())
		k.Do(unban)
		Expect(toNodePort).To(tank.BeAnswered())
	})
})
