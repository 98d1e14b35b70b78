package ovs_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/ovs"
)

// Forty clients connect to one port of an address, and five to another port. A new agent then sets a limit below the
// number of learned flows, and the flows of the five clients must stay. With the table full, a new client still gets
// through and is learned.
func TestClientFloodDoesNotEvictOtherServices(t *testing.T) {
	const limit = 20
	l := start(t)
	l.addPort()
	l.mustApply(datapath.StageBundle, put(flow(t, "cookie=0x100000000000001,table=0,udp,actions=learn(table=200,"+
		"hard_timeout=10800,eth_type=0x800,nw_proto=17,NXM_OF_IP_SRC[],NXM_OF_IP_DST[],NXM_OF_UDP_DST[],"+
		"load:1->NXM_NX_REG1[]),controller"))...)
	// dial sends a packet from each client, and waits until all of them have reached the controller.
	dial := func(port, first, clients int) {
		t.Helper()
		args := []string{"p1"}
		for i := range clients {
			args = append(args, fmt.Sprintf("in_port(1),eth(src=50:54:00:00:00:09,dst=50:54:00:00:00:0a),"+
				"eth_type(0x0800),ipv4(src=10.1.0.%d,dst=10.0.0.1,proto=17,tos=0,ttl=64,frag=no),"+
				"udp(src=8,dst=%d)", first+i, port))
		}
		if _, err := l.server.Call("netdev-dummy/receive", args...); err != nil {
			t.Fatal(err)
		}
		for i := range clients {
			select {
			case <-l.packets:
			case <-time.After(20 * time.Second):
				t.Fatalf("%d of %d packets went on", i, clients)
			}
		}
	}
	// expect waits until port 80 has good flows, and port 81 has flooded flows.
	expect := func(good, flooded int) (flows string) {
		t.Helper()
		for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			flows = ""
			l.DumpTables(func(tables ovs.Tables, err error) {
				for _, f := range tables.Flows {
					flows += f.String() + "\n"
				}
				if err != nil {
					t.Fatal(err)
				}
			})
			l.until("dump", func() bool { return flows != "" })
			a := strings.Count(flows, ",tp_dst=80 ")
			b := strings.Count(flows, ",tp_dst=81 ")
			if a == good && b == flooded {
				return flows
			}
			if time.Now().After(end) {
				t.Fatalf("%d and %d flows, want %d and %d", a, b, good, flooded)
			}
		}
	}

	dial(80, 1, 5)
	dial(81, 100, 40)
	expect(5, 40)
	l.cfg.MostLearned = limit
	sw, err := ovs.Connect(context.Background(), l.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	expect(5, limit-5)
	dial(81, 200, 1)
	if flows := expect(5, limit-5); !strings.Contains(flows, "nw_src=10.1.0.200,") {
		t.Errorf("the last client has no flow:\n%s", flows)
	}
}
