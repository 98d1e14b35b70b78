package sim

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

// conntrackDumps is an event log that counts how often the agent of n1 reads the conntrack table of the host, and
// that of the switch.
type conntrackDumps struct{ count, ofSwitch int }

func (d *conntrackDumps) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("n1/host")) && bytes.Contains(line, []byte("dump conntrack")) {
		d.count++
	}
	if bytes.Contains(line, []byte("n1/switch")) && bytes.Contains(line, []byte("dump conntrack")) {
		d.ofSwitch++
	}
	return len(line), nil
}

// dumpCountingWorld returns a settled world with the nodes n1 and n2, and a count that starts then.
func dumpCountingWorld(t *testing.T, manifest string) (*World, *conntrackDumps) {
	t.Helper()
	dumps := &conntrackDumps{}
	w, err := New(optionsWith(func(o *Options) { o.LogTo = dumps }))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"n1", "n2"} {
		if _, err := w.AddNode(name); err != nil {
			t.Fatal(err)
		}
	}
	if manifest != "" {
		if _, err := w.Kube.Apply([]byte(manifest), "objects.yaml"); err != nil {
			t.Fatal(err)
		}
	}
	settle(t, w)
	*dumps = conntrackDumps{}
	return w, dumps
}

func TestKubeProxySyncIsNoRepair(t *testing.T) {
	w, dumps := dumpCountingWorld(t, "")
	n := w.Node("n1")
	iptablesThenAudit := func(commands ...string) (repairs uint64) {
		t.Helper()
		before := loopOf(n.agent).Stats().Repairs
		for _, args := range commands {
			if _, err := w.Exec(n, "iptables "+args); err != nil {
				t.Fatal(err)
			}
		}
		loopOf(n.agent).Audit()
		settle(t, w)
		return loopOf(n.agent).Stats().Repairs - before
	}
	const reject = "-A KUBE-SERVICES -d 10.96.0.9 -j REJECT"
	for _, first := range []string{"-N KUBE-SERVICES", "-F KUBE-SERVICES"} {
		if repairs := iptablesThenAudit(first, reject); repairs != 0 || dumps.count != 0 {
			t.Errorf("%s: got %d repairs and %d conntrack dumps, want none", first, repairs, dumps.count)
		}
		if strings.Contains(fmt.Sprint(n.Dump()), "# behind") {
			t.Errorf("%s: the agent has not restored its rule", first)
		}
	}
	repairs := iptablesThenAudit("-F KUBE-SERVICES", reject, "-t nat -F POSTROUTING")
	if repairs != 2 || dumps.count == 0 {
		t.Errorf("without both nat hooks: got %d repairs and %d conntrack dumps, want 2 and some", repairs, dumps.count)
	}
}

func TestIPPoolChurnCausesFewConntrackDumps(t *testing.T) {
	w, dumps := dumpCountingWorld(t, `
apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: jobs}
spec: {ipRanges: [{start: 10.50.0.10, end: 10.50.0.99}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: jobs, annotations: {ipam.antrea.io/ippools: jobs}}
`)
	for i := range 44 {
		pod(t, w, "jobs", fmt.Sprint("job", i), "n2", nil)
		if err := w.Advance(500 * time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	if dumps.count != 14 {
		t.Errorf("got %d dumps in 22 s, want a burst of 10 and one in each 5 s", dumps.count)
	}
	dumps.count = 0
	settle(t, w)
	if dumps.count != 1 {
		t.Errorf("got %d dumps after the last Pod, want 1", dumps.count)
	}
}

// No flow and no Service leads to the Pods of a new node, so the userspace switch cannot have a stale entry for them.
func TestJoiningNodeCausesNoDumpOfTheSwitch(t *testing.T) {
	w, dumps := dumpCountingWorld(t, `
apiVersion: v1
kind: Service
metadata: {name: dns}
spec: {selector: {app: dns}, ports: [{port: 53, protocol: UDP}]}
`)
	pod(t, w, "default", "dns", "n2", map[string]string{"app": "dns"})
	settle(t, w)
	*dumps = conntrackDumps{}
	n3, err := w.AddNode("n3")
	if err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	if err := w.RemoveNode(n3, 0); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	if dumps.count == 0 || dumps.ofSwitch != 0 {
		t.Errorf("got %d dumps of the host and %d of the switch, want some and none", dumps.count, dumps.ofSwitch)
	}
}

// A route can move a flow to another device only if the node has a second one.
func TestRouteChurnCausesFewConntrackDumps(t *testing.T) {
	secondDevice := []string{"ip link add vpn0 type dummy", "ip addr add 10.99.0.1/24 dev vpn0", "ip link set vpn0 up"}
	for _, c := range []struct {
		name  string
		setUp []string
		want  int
	}{{"one device", nil, 0}, {"two devices", secondDevice, 14}} {
		t.Run(c.name, func(t *testing.T) {
			w, dumps := dumpCountingWorld(t, "")
			execThenWait := func(command string, wait time.Duration) {
				t.Helper()
				if _, err := w.Exec(w.Node("n1"), command); err != nil {
					t.Fatal(err)
				}
				if err := w.Advance(wait); err != nil {
					t.Fatal(err)
				}
			}
			for _, command := range c.setUp {
				execThenWait(command, time.Minute)
			}
			*dumps = conntrackDumps{}
			for i := range 44 {
				execThenWait(fmt.Sprintf("ip route add 192.0.2.%d via 172.18.0.12", i), 500*time.Millisecond)
			}
			if dumps.count != c.want || dumps.ofSwitch != 0 {
				t.Errorf("got %d dumps of the host and %d of the switch in 22 s, want %d and none", dumps.count,
					dumps.ofSwitch, c.want)
			}
		})
	}
}
