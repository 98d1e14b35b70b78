package ovs

import (
	"strings"
	"testing"
	"time"

	"towtank/datapath/modes"
	"towtank/sim/packet"
)

// withKernelDatapath switches b to the kernel datapath, and returns b.
func withKernelDatapath(b *bench) *bench {
	b.s.cfg.Datapath = modes.KernelDatapath
	b.s.cache = &flowCache{lastUsed: map[cacheKey]int64{}}
	return b
}

// The states are those of Linux, see TestConntrackIsAsLinux in e2e/fidelity. c stands for a packet of the client, s for
// one of the server.
func TestTCPStatesInKernel(t *testing.T) {
	for packets, want := range map[string]string{
		"cS cS sSA cA cFA sFA cA cS": "+new +new +est+rpl +est +est +est+rpl +est +new",
		"cFA cR cSA cA":              "+inv +inv +inv +new",
		"cS cA cFA":                  "+new +inv +inv", // the server's packets go another way
		"cS sRA sRA":                 "+new +est+rpl +inv",
	} {
		b := withKernelDatapath(newConntrackBench(t))
		var states []string
		for _, x := range strings.Fields(packets) {
			p := tcp("10.0.0.1:1000", "10.0.0.2:80", 0)
			if x[0] == 's' {
				p = tcp("10.0.0.2:80", "10.0.0.1:1000", 0)
			}
			for _, f := range x[1:] {
				p.TCPFlags |= map[rune]uint8{'S': packet.SYN, 'A': packet.ACK, 'F': packet.FIN, 'R': packet.RST}[f]
			}
			states = append(states, b.state(p))
		}
		if got := strings.Join(states, " "); got != want {
			t.Errorf("%s: %s, want %s", packets, got, want)
		}
	}
}

func TestKernelForwardsCachedFlows(t *testing.T) {
	b := withKernelDatapath(newBench(t, "p1", "p2"))
	b.mustApply("table=0,priority=1,cookie=1,in_port=1,actions=output:2")
	idle := tcp("10.0.0.1:1000", "10.0.0.2:80", packet.ACK)
	busy := tcp("10.0.0.1:1001", "10.0.0.2:80", packet.ACK)
	passes := func(when string, p *packet.Packet, want int) {
		t.Helper()
		b.send(1, p)
		if len(b.out) != want {
			t.Errorf("%s: %d of %s left, want %d\n%s", when, len(b.out), p, want, b.traceText())
		}
	}
	passes("at first", idle, 1)
	b.now = b.now.Add(11 * time.Second)
	passes("at first", busy, 1)
	b.s.Stop()
	passes("without vswitchd", busy, 1)
	passes("without vswitchd", idle, 0)
	b.s.Start()
	passes("before it has flows", busy, 1)
	b.mustApply("table=0,priority=1,cookie=1,in_port=2,actions=output:1")
	passes("with other flows", busy, 0)

	b.mustApply("table=0,priority=1,cookie=1,in_port=1,actions=output:2")
	passes("with its flow again", busy, 1)
	b.s.PowerOff()
	b.s.Start()
	passes("after a reboot", busy, 0)
}

// Before the first ct action, flows see the ct_state and ct_mark from the host's conntrack.
func TestKernelExposesHostConntrackState(t *testing.T) {
	b := withKernelDatapath(newBench(t, "p1", "p2"))
	b.mustApply("table=0,priority=1,cookie=1,ct_state=+trk,ct_mark=7,actions=output:2")
	p := tcp("10.0.0.1:1000", "10.0.0.2:80", packet.ACK)
	p.CTState, p.CTMark = 0x22, 7 // +est+trk
	b.send(1, p)
	if len(b.out) != 1 {
		t.Errorf("it is not forwarded:\n%s", b.traceText())
	}
}
