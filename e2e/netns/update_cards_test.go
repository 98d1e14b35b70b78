//go:build linux

package netns

import (
	"context"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"towtank/e2e/peer"
	"towtank/scenarios"
)

// publicCluster has an Egress IP and a load-balancer IP in the subnet of a second card, both on n2. Without the setting
// assignBySubnet they are on the uplink, and work only because Linux answers ARP requests on any card.
const publicCluster = `option nics=2 failback=false
nodes n1 n2 n3
network public cidr=172.20.0.0/24 nodes=n2,n3 default-route=eth1
external neighbour net=public
pod default/a node=n2 app=client
pod default/web node=n1 app=web
label node/n2 gateway=yes
apply public.yaml
settle
label node/n3 gateway=yes
settle
-- public.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.20.0.50, end: 172.20.0.51}], nodeSelector: {matchLabels: {gateway: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: client}}}, externalIPPool: pool, egressIP: 172.20.0.50}
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {service.antrea.io/external-ip-pool: pool}}
spec: {type: LoadBalancer, loadBalancerIP: 172.20.0.51, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

// TestRollingUpdateChangesTheCard updates the agents of a release one by one to this version with assignBySubnet, and
// rolls them back. The addresses must change their card but not their node, and lose no connection. After the rollback,
// nothing of this version may be left.
func TestRollingUpdateChangesTheCard(t *testing.T) {
	current, release := currentAndRelease(t)
	if version, _ := exec.Command(release.agent, "--version").Output(); !strings.Contains(string(version), " 0.6.") {
		t.Skip("only version 0.6 has grades, but not the setting")
	}
	egressIP, balancerIP := netip.MustParseAddr("172.20.0.50"), netip.MustParseAddr("172.20.0.51")
	c := nodesWith(t, &release, scenarios.Options{NoInvariants: true}, publicCluster)
	neighbour, err := c.source(scenarios.Machine{Name: "neighbour"})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	w := &updateWatch{t: t, ctx: ctx, routes: &c.routes}
	defer w.all.Wait()
	defer stop()
	outside := peer.Flow{Proto: "tcp", To: neighbour.addr(false), Port: defaultPort, Token: "u"}
	w.watchTraffic(podOf(t, c, "default/a"), outside, egressIP)
	w.watchTraffic(neighbour, peer.Flow{Proto: "tcp", To: balancerIP, Port: 80, Token: "u"}, netip.Addr{})

	before := configurationOf(t, c)
	for _, round := range []struct {
		programs *programs
		card     string
	}{{&current, "eth1"}, {&release, "eth0"}} {
		w.setStep("the move to " + round.card)
		c.programs = round.programs
		c.opts.AssignBySubnet = round.programs == &current
		c.reference = referenceOptions(c.opts)
		replaceAgents(t, c, func() {
			for _, ip := range []netip.Addr{egressIP, balancerIP} {
				if holders := c.Holders(ip); !slices.Equal(holders, []string{"n2"}) {
					t.Errorf("%s is on %v, want n2", ip, holders)
				}
			}
		})
		found, err := c.machine("n2").exec("ip -oneline addr show to " + balancerIP.String())
		if err != nil || strings.Count(found, "\n") != 1 || !strings.Contains(found, " "+round.card+" ") {
			t.Errorf("want the address only on %s, found the error %v and\n%s", round.card, err, found)
		}
	}
	if after := configurationOf(t, c); after != before {
		t.Errorf("after the rollback, the nodes have\n%s\nwant\n%s", after, before)
	}
}

// configurationOf returns the sorted routes, policy rules, mangle rules and reverse path settings of all nodes.
func configurationOf(t *testing.T, c *cluster) string {
	var lines []string
	for _, m := range c.nodes() {
		for _, command := range []string{
			"ip -4 route show table all proto 116", "ip rule", "iptables -t mangle -S",
			"sysctl net.ipv4.conf.eth1.src_valid_mark",
		} {
			out, err := m.exec(command)
			if err != nil {
				t.Fatal(err)
			}
			for line := range strings.Lines(out) {
				lines = append(lines, m.name+": "+line)
			}
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}
