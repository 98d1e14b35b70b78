package harness

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/onsi/ginkgo/v2"

	"towtank/tank"
	"towtank/tank/suite"
)

// A Feature is a set of optional properties of a cluster. A replay ignores those that do not concern its subject.
type Feature uint

const (
	// IPPools gives some Pods addresses outside the Pod CIDRs.
	IPPools Feature = 1 << iota
	// VLANs puts the addresses of ExternalIPPools in VLANs.
	VLANs
	// Bandwidth limits the rate of Egresses.
	Bandwidth
	// NamedPorts makes Services and policies refer to ports by name. The numbers differ between Pods.
	NamedPorts
	// secondCard gives all nodes but n1 a second card on a network of its own; see Variant.addSecondCards.
	secondCard
	// userspaceDatapath replaces the kernel datapath.
	userspaceDatapath
)

var featureNames = []string{"IPPools", "VLANs", "bandwidth", "named ports", "a second card", "the userspace datapath"}

// A Variant is a kind of cluster on which the replays run. IP and Traffic are values of the cluster options ip and
// traffic.
type Variant struct {
	IP, Traffic string
	features    Feature
}

// variants is a pairwise table: any two choices, such as IPv6 and VLANs, occur together in some row. In the last
// row, the ExternalIPPools are in the network of the second card.
var variants = []Variant{
	{"v4", "encap", 0},
	{"v4", "noEncap", IPPools | Bandwidth | secondCard | userspaceDatapath},
	{"v4", "hybrid", VLANs | NamedPorts | secondCard},
	{"v6", "encap", VLANs | Bandwidth | secondCard | userspaceDatapath},
	{"v6", "noEncap", IPPools | NamedPorts},
	{"v6", "hybrid", IPPools | Bandwidth},
	{"dual", "encap", IPPools | VLANs | Bandwidth | NamedPorts},
	{"dual", "noEncap", VLANs | secondCard},
	{"dual", "hybrid", NamedPorts | userspaceDatapath},
	{"dual", "encap", secondCard},
}

// Has reports whether the cluster has the feature f.
func (v Variant) Has(f Feature) bool { return v.features&f != 0 }

func (v Variant) String() string {
	words := []string{"ip=" + v.IP, "traffic=" + v.Traffic}
	for i, name := range featureNames {
		if v.Has(1 << i) {
			words = append(words, name)
		}
	}
	return strings.Join(words, ", ")
}

// Replays adds a spec for each Variant, which calls body. Real backends and plain go test run only the first.
func Replays(title string, body func(Variant)) bool {
	replay := ginkgo.Label("replay")
	ginkgo.It("Replay: "+title, ginkgo.Offset(1), Core, replay, ginkgo.SpecPriority(1), func() { body(variants[0]) })
	if !suite.Simulated() {
		return true
	}
	for _, v := range variants[1:] {
		labels := ginkgo.Label("replay", otherCluster)
		if v.Has(userspaceDatapath) {
			labels = append(labels, userspace)
		}
		ginkgo.It(fmt.Sprintf("Replay with %s: %s", v, title), ginkgo.Offset(1), labels, func() { body(v) })
	}
	return true
}

// Nodes returns the names of the cluster's nodes. Only the first Variant has more than three.
func (v Variant) Nodes() []string {
	if v == variants[0] {
		return suite.Nodes()
	}
	return suite.Nodes()[:3]
}

// Start starts the cluster with additional settings, and returns it with its Replay. In hybrid mode, n1 is in another
// subnet, so that some nodes need a tunnel and others do not.
func (v Variant) Start(settings ...string) (*tank.Tank, *suite.Replay) {
	ginkgo.GinkgoHelper()
	if v.Has(secondCard) {
		settings = append(slices.Clone(settings), "nics=2")
	}
	k := Start(tank.Nodes(v.Nodes()...), tank.With("ip="+v.IP, "traffic="+v.Traffic), tank.With(settings...))
	if v.Traffic == "hybrid" {
		k.PowerOff("n1").Do("node-up n1 ip=" + strings.Join(v.Each("172.19.0.11", "fd00:19::11"), ",")).Settle()
	}
	if v.Has(VLANs) {
		k.Do(v.Each("network v4 cidr=172.20.0.0/24 vlan=20", "network v6 cidr=fd00:20::/64 vlan=21")...)
	}
	if v.Has(secondCard) {
		v.addSecondCards(k)
	}
	replay := suite.NewReplay(k)
	if v != variants[0] {
		// Each row plays one round, in its own order.
		replay.Rounds = 1
		replay.Rand = rand.New(rand.NewPCG(replay.Uint64(), uint64(slices.Index(variants, v))))
	}
	return k, replay
}

// addSecondCards connects all nodes but n1 to a second network. Their default route uses the second card, and rp_filter
// is 1.
func (v Variant) addSecondCards(k *tank.Tank) {
	nodes := v.Nodes()[1:]
	for i, cidr := range v.Each("100.64.1.0/24", "fd00:64::/64") {
		k.AddNetwork(tank.Network{Name: fmt.Sprint("public", i), CIDR: cidr, Nodes: nodes, DefaultRoute: "eth1"})
	}
	for _, node := range nodes {
		k.Do("host " + node + " : sysctl -w net.ipv4.conf.all.rp_filter=1")
	}
}

// AddPublicHosts adds a host behind the second card for each IP family, and returns their names. It adds none if the
// nodes have one card.
func (v Variant) AddPublicHosts(k *tank.Tank) (hosts []string) {
	if !v.Has(secondCard) {
		return nil
	}
	for i := range v.Families() {
		hosts = append(hosts, fmt.Sprint("beyond", i))
		k.Do(fmt.Sprintf("external beyond%d net=public%[1]d", i))
	}
	return hosts
}

// Each returns the values for the IP families that the cluster has, with IPv4 first.
func (v Variant) Each(v4, v6 string) []string {
	return map[string][]string{"v4": {v4}, "v6": {v6}, "dual": {v4, v6}}[v.IP]
}

// Families returns the option of a Connection for each IP family of the cluster.
func (v Variant) Families() []string { return v.Each("family=v4", "family=v6") }
