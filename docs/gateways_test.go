package docs_test

import (
	"regexp"
	"testing"

	"github.com/onsi/gomega"

	"towtank/tank"
)

var gatewaysFile = regexp.MustCompile("(?ms)^## Gateways with two cards$.*?^```yaml\n(.*?)^```")

// The gateways' default route uses the private card, whose way to the routers is cut. So a connection arrives only if
// the guide's file sends it through the public card.
func TestGatewaysWithTwoCards(t *testing.T) {
	file := gatewaysFile.FindStringSubmatch(readPage(t, "plugin/egress.md"))
	if file == nil {
		t.Fatal("plugin/egress.md: the section about two cards has no YAML file")
	}
	gateways := []string{"n2", "n3"}
	k := tank.Start(t, tank.Nodes("n1", "n2", "n3"), tank.With("nics=2"))
	k.AddNetwork(tank.Network{Name: "public", CIDR: "203.0.113.0/24", Nodes: gateways, DefaultRoute: "eth0"})
	k.AddNetwork(tank.Network{Name: "internet", CIDR: "198.51.100.0/24", Hosts: []string{"partner"}})
	for _, node := range gateways {
		k.LabelNode(node, tank.Labels{"gateway": "yes"})
		k.Do("host " + node + " : sysctl -w net.ipv4.conf.all.rp_filter=1")
	}
	k.Do("namespace shop team=shop").CreatePod("shop/web", "n1").Apply(file[1]).Settle()
	k.Do("partition n2/eth0,n3/eth0 | public,internet")

	gomega.NewWithT(t).Expect(k.Connection("shop/web", "partner")).To(tank.ArriveFrom("203.0.113.50"))
}
