package judge_test

import (
	"fmt"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// typedScenario has a place for commands that end the connections of default/a to ext, or to the Pod default/b.
const typedScenario = `option datapath=%s
nodes n1 n2
external ext
pod default/a node=n1
pod default/b node=n2 app=web
apply web.yaml
settle
%s
settle
advance 2m
settle
-- web.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

// Each of these commands breaks connections on purpose, so it must pass with the strict form of the exemption.
func TestCommandsThatEndPackets(t *testing.T) {
	asRun := func(o runner.Options) runner.Options {
		o.CheckProbes = false
		return o
	}
	for _, commands := range []string{
		"host n1 : ip route add blackhole 172.18.0.101/32",
		"host n1 : ip route add unreachable 172.18.0.101/32",
		"host n1 : ip route add 172.18.0.101/32 via 172.18.0.99",
		"host n1 : ip link add sink type dummy\nhost n1 : ip link set sink up\n" +
			"host n1 : ip route add 172.18.0.101/32 dev sink",
		"host n1 : ip route add blackhole default table 7\nhost n1 : ip rule add to 172.18.0.101 lookup 7 pref 50",
		"host n1 : ip neigh replace 172.18.0.101 lladdr 02:00:00:00:00:99 dev eth0",
		"host n1 : iptables -t raw -I PREROUTING -p tcp --dport 8080 -j DROP",
		"host n1 : iptables -I FORWARD -p tcp --dport 8080 -j REJECT",
		"host n1 : iptables -t nat -I PREROUTING -d 172.18.0.101 -j DNAT --to-destination 172.18.0.99",
		"host n1 : ovs-ofctl add-flow br-int table=10,priority=999,ip,nw_dst=172.18.0.101,actions=drop",
		"host default/a : ip route del default",
		"host default/a : ip route replace default via 10.10.1.99",
		"host default/a : iptables -A OUTPUT -j DROP",
		"host default/b : iptables -P INPUT DROP",
		"host default/b : iptables -A INPUT -p tcp -j REJECT --reject-with tcp-reset",
		"host default/b : ip link set eth0 down",
		"host default/b : ip link set eth0 address 02:00:00:00:00:99",
		"host default/b : ip route del default",
		"host n1 : ip route del 172.18.0.0/16",
		"host n2 : ip link set eth0 down",
	} {
		for _, datapath := range []string{"kernel", "userspace"} {
			f, err := lang.Parse("typed.scenario", fmt.Appendf(nil, typedScenario, datapath, commands))
			if err != nil {
				t.Fatal(err)
			}
			run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, With: asRun})
			if run.Wrong != nil || len(run.Findings) > 0 {
				t.Errorf("%s on %s: got %v %v", commands, datapath, run.Wrong, run.Findings)
			} else if len(run.Tally.Total().Exempt) == 0 {
				t.Errorf("%s on %s: no connection was lost, so the test shows nothing", commands, datapath)
			}
		}
	}
}
