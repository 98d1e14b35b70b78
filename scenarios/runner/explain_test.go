package runner_test

import (
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// stepRecorder is an Observer that records every step.
type stepRecorder struct {
	runner.Discard
	steps []runner.Step
}

func (r *stepRecorder) Step(s runner.Step) { r.steps = append(r.steps, s) }

// In unanswered, the comment after a probe is its expected Step.Why.
const unanswered = `
nodes n1 n2
external ext
pod default/c node=n1
pod default/web node=n2 app=webb
pod default/slow node=n2 app=slow ready=false
pod default/far node=n2 app=far
apply services.yaml
settle
probe default/c -> svc/default/web # Service default/web has no ready endpoint: selector app=web matches no Pod; default/web has app=webb
probe default/c -> svc/default/slow # Service default/slow has no ready endpoint: default/slow is not ready
probe default/c -> svc/default/named # Service default/named has no ready endpoint: targetPort is "http", and default/far has no container port of that name
probe default/c -> svc/default/far:81 # Service default/far has no port 81/TCP; it has 80/TCP
probe default/c -> svc/default/bare # Service default/bare has no ready endpoint: it has no selector, and no EndpointSlice has a ready endpoint for this port
probe ext -> nodeport/n1/default/far # Service default/far has externalTrafficPolicy: Local, and n1 has no endpoint of its own; the endpoints are on n2
probe ext -> lb/default/far next=n2 # 172.18.0.101 is not in loadBalancerSourceRanges of Service default/far: 10.0.0.0/8
probe ext -> [2001:db8::1]:80 # Service default/far has no IPv6: its ipFamilies are [IPv4]
probe default/c -> svc/default/inside # Service default/inside has internalTrafficPolicy: Local, and n1 has no endpoint of its own; the endpoints are on n2
probe default/c -> 10.96.0.200:80 # no Service has the address 10.96.0.200
probe default/c -> 10.10.2.99:80 # no Pod has the address 10.10.2.99
probe default/c -> default/far:81 # default/far was reached, and no process listens on port 81 there
probe default/c -> default/web # NetworkPolicy default/deny denies ingress from Pod default/c to Pod default/web on 8080/TCP: there is no ingress rule
probe default/web -> default/c expect drop
probe default/c -> default/far:8080/udp size=1500 df # a packet of 1500 bytes does not fit: eth0 of default/c takes 1450
probe default/slow -> ext # default/slow leaves the cluster by Egress out, and no node has its address 172.18.0.77
partition n1 | n2
probe default/c -> default/far # the network between n1 and n2 is cut
heal
pod default/new node=n2 add=no
probe default/c -> default/new # default/new has no address yet. Nothing has settled since line 29: nodes may not know yet what changed there
pod-delete default/new
settle
node-down n2
probe default/c -> default/far # n2 is off
node-up n2
pod default/old node=n2 app=moving
settle
ovs n2 kill
probe default/c -> default/old # Open vSwitch on n2 is down, or has lost its flows
ovs n2 start
settle
watch n1 hold
pod default/moved node=n2 app=moving
pod-delete default/old
settle
probe default/c -> svc/default/moving # n2 drops the packet: no Pod there has the address to which it was sent
watch n1 release
settle
agent n1 kill
pod default/late node=n1
settle
probe default/late -> default/moved # default/late has no address yet: The sandbox could not be taken down: CNI error 11: the agent does not run
agent n1 start
cni add c1 default/bare node=n1 conf=vlan.json
settle
probe default/c -> default/bare # default/bare has no address yet: The sandbox could not be made: CNI error 6: network configuration: vlan: found string, want a number up to 65535
-- vlan.json --
{"name": "towtank", "type": "towtank-cni", "vlan": "7"}
-- services.yaml --
apiVersion: v1
kind: Service
metadata: {name: moving, namespace: default}
spec: {selector: {app: moving}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: slow, namespace: default}
spec: {selector: {app: slow}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: named, namespace: default}
spec: {selector: {app: far}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: bare, namespace: default}
spec: {ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: inside, namespace: default}
spec: {selector: {app: far}, internalTrafficPolicy: Local, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: far, namespace: default}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [10.0.0.0/8]
  selector: {app: far}
  ports: [{port: 80, targetPort: 8080}]
status: {loadBalancer: {ingress: [{ip: 172.18.0.240}, {ip: "2001:db8::1"}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny, namespace: default}
spec: {podSelector: {matchLabels: {app: webb}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: slow}}}, egressIP: 172.18.0.77}
`

// A stream that lost packets reports when they were lost, and why the first was.
func TestWhyAStreamLostPackets(t *testing.T) {
	f, err := lang.Parse("why.scenario", []byte(`nodes n1 n2
pod default/a node=n1
pod default/b node=n2
settle
stream s default/a -> default/b every=500ms
advance 2s
partition n1 | n2
advance 10s
heal
advance 2s
stream-stop s expect lost=0
`))
	if err != nil {
		t.Fatal(err)
	}
	var got stepRecorder
	if _, err := runner.Run(f, runner.Options{Seed: 1, NoEnd: true}, &got); err != nil {
		t.Fatal(err)
	}
	s := got.steps[len(got.steps)-1]
	if !strings.HasSuffix(s.Detail, ": the first 2.5s after the stream began, the last after 12s") ||
		s.Why != "the network between n1 and n2 is cut" || runner.LastDrop(s.Trace).Text != "partition" {
		t.Errorf("found %q, %q, and %v", s.Detail, s.Why, s.Trace)
	}
}

func TestWhyAPacketWasNotAnswered(t *testing.T) { expectReasons(t, unanswered) }

func TestWhyEncryptionDroppedAPacket(t *testing.T) {
	expectReasons(t, `option datapath=kernel
nodes n1 n2
pod default/a node=n1
pod default/b node=n2
encryption n1 required
agent n1 restart
settle
probe default/a -> default/b # n1 requires encryption, and n2 has no WireGuard key
probe default/b -> default/a # n1 requires encryption, and n2 has no WireGuard key
`)
}

func TestWhyAnOutsideAddressDoesNotAnswer(t *testing.T) {
	expectReasons(t, `option onLink=198.51.100.0/24
nodes n1
external far ip=198.51.100.9
pod default/a node=n1
settle
trace default/a -> 203.0.113.9 # no simulated host has the address 203.0.113.9. In a scenario, add "option onLink=203.0.113.0/24" and "external NAME ip=203.0.113.9"
probe default/a -> 172.18.0.200 # no simulated host has the address 172.18.0.200. In a scenario, add "external NAME ip=172.18.0.200"
trace default/a -> 198.51.100.9:81 # far was reached, and no process listens on port 81 there
`)
}

func TestWhyASendFailed(t *testing.T) {
	const reset = "ext reset the connection, because it has no socket for the packet. Either the source address or " +
		"port has changed (the connection came from 172.18.0.60), or the server has stopped or restarted"
	expectReasons(t, `option datapath=userspace
nodes n1 n2
external ext
pod default/a node=n1
pod default/b node=n2
host n1 : ip addr add 172.18.0.60/32 dev eth0
apply egress.yaml
settle
open out default/a -> ext
open in default/a -> default/b
stream s default/a -> ext every=100ms flow=one
advance 1s
delete egress.yaml
settle
advance 1s
stream-stop s expect lost=0 # the stream's open connection was reset or refused
send out # `+reset+`
send out expect ok # `+reset+`
node-down n2
send in expect ok # n2 is off
-- egress.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {}}, egressIP: 172.18.0.60}
`)
}

// expectReasons runs scenario, and checks that the Step.Why of each step with a trailing comment equals that comment.
func expectReasons(t *testing.T, scenario string) {
	t.Helper()
	f, err := lang.Parse("why.scenario", []byte(scenario))
	if err != nil {
		t.Fatal(err)
	}
	var got stepRecorder
	if _, err := runner.Run(f, runner.Options{Seed: 1, NoEnd: true}, &got); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(scenario, "\n")
	asked := 0
	for _, s := range got.steps {
		_, want, ok := strings.Cut(lines[s.Line-1], " # ")
		if !ok {
			continue
		}
		asked++
		if s.Why != want {
			t.Errorf("line %d, %s:\nfound %s (%s)\nwant  %s", s.Line, s.Text, s.Why, s.Got.Verdict, want)
		}
	}
	if asked != strings.Count(scenario, " # ") {
		t.Errorf("%d probes ran", asked)
	}
}
