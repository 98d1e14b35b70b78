//go:build linux

package netns

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"towtank/agent/pipeline"
	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

const twoPods = "nodes n1 n2\npod default/a node=n1\npod default/b node=n2\nsettle\n"

// The test searches every frame between the nodes for the payload of probes, without decoding tunnels. As a control, it
// first checks that the payload is found while encryption is off.
func TestEncryptionOnTheWire(t *testing.T) {
	if !onKernel() {
		t.Skip("for the kernel's datapath: make test-guest")
	}
	c := nodesOf(t, twoPods)
	var readable atomic.Int64
	c.fabric.Listen(func(_ string, frame []byte) {
		if bytes.Contains(frame, []byte(peer.QuestionMark)) || bytes.Contains(frame, []byte(peer.AnswerMark)) {
			readable.Add(1)
		}
	})
	flow := func(from, to string) runner.Flow {
		target := podOf(t, c, to).addr(false)
		return runner.Flow{From: runner.Machine{Name: from}, To: target, Port: 8080, Proto: packet.ProtoUDP}
	}
	// after runs steps, settles and probes. It returns how many frames had a readable payload since the last call.
	after := func(steps ...string) int64 {
		t.Helper()
		for _, text := range append(steps, "settle") {
			step, err := lang.ParseStep(text)
			if err == nil {
				_, err = c.Do(step)
			}
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}
		}
		if r, err := c.Probe(flow("default/a", "default/b")); err != nil || r.Verdict != sim.OK {
			t.Fatalf("after %q the probe got %s: %v", steps, r.Verdict, err)
		}
		if err := c.fabric.Sync(); err != nil {
			t.Fatal(err)
		}
		return readable.Swap(0)
	}
	if after() == 0 {
		t.Fatal("without encryption the capture sees no probe")
	}
	after("encryption n1 required", "encryption n2 required", "agent n1 restart", "agent n2 restart")

	const every = 100 * time.Millisecond
	there := c.Stream("there", flow("default/a", "default/b"), every, false)
	back := c.Stream("back", flow("default/b", "default/a"), every, false)
	for _, steps := range [][]string{
		{"agent n1 restart"},
		{"ovs n2 restart"},
		{"host n2 : ip link del " + pipeline.WireGuardLink, "advance 1s"},
		{"node-down n2", "node-up n2"},
	} {
		if n := after(steps...); n > 0 {
			t.Errorf("%q: %d frames show a probe's payload", steps, n)
		}
	}
	if sent := len(there.Stop()) + len(back.Stop()); sent < 20 {
		t.Errorf("only %d packets were sent meanwhile", sent)
	}

	var snapshot json.RawMessage
	if err := c.machine("n1").getJSON("/node", &snapshot); err != nil {
		t.Fatal(err)
	}
	var private wgtypes.Key
	withWireGuard(t, c.machine("n1").netns(), func(client *wgctrl.Client) error {
		d, err := client.Device(pipeline.WireGuardLink)
		if err == nil {
			private = d.PrivateKey
		}
		return err
	})
	text := []byte(string(snapshot) + c.machine("n1").agent.Log.String())
	if !bytes.Contains(text, []byte(private.PublicKey().String())) {
		t.Error("the snapshot for bundles lacks the public key")
	}
	if bytes.Contains(text, []byte(private.String())) || bytes.Contains(text, hex.AppendEncode(nil, private[:])) {
		t.Error("the snapshot for bundles, or the log, has the private key")
	}
}

func withWireGuard(t testing.TB, s *space.Space, f func(*wgctrl.Client) error) {
	t.Helper()
	err := s.Do(func() error {
		client, err := wgctrl.New()
		if err != nil {
			return err
		}
		return errors.Join(f(client), client.Close())
	})
	if err != nil {
		t.Fatal(err)
	}
}

// BenchmarkDatapathEncryption sends TCP between Pods of two nodes with encryption required, and in turn between the
// same nodes through a WireGuard link of its own, with the usual MTU of 1420. It reports the first rate divided by the
// second.
func BenchmarkDatapathEncryption(b *testing.B) {
	if !onKernel() {
		b.Skip("for the kernel's datapath: make bench-kernel")
	}
	c := nodesOf(b, "option encryption=required\n"+twoPods)
	plainWireGuard(b, c)
	server := podOf(b, c, "default/b")
	serveRequests(b, server.space)
	serveRequests(b, c.machine("n2").netns())
	sides := [2]struct {
		from *space.Space
		to   string
	}{
		{podOf(b, c, "default/a").space, server.addr(false).String() + ":9000"},
		{c.machine("n1").netns(), "192.0.2.2:9000"},
	}
	var took [2]time.Duration
	for b.Loop() {
		for i, side := range sides {
			err := request(side.from, side.to, 1, 1, 1) // warms up the WireGuard session and the flow caches
			began := time.Now()
			if err := errors.Join(err, request(side.from, side.to, 1, 32, 1<<18)); err != nil {
				b.Fatal(err)
			}
			took[i] += time.Since(began)
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(took[1])/float64(took[0]), "throughput/wireguard")
}

// plainWireGuard connects the two nodes by a second WireGuard link, on which they are 192.0.2.1 and 192.0.2.2.
func plainWireGuard(b *testing.B, c *cluster) {
	var keys [2]wgtypes.Key
	for i := range keys {
		var err error
		if keys[i], err = wgtypes.GeneratePrivateKey(); err != nil {
			b.Fatal(err)
		}
	}
	port := 51820
	for i, m := range c.nodes() {
		const script = `ip link add plain mtu 1420 up type wireguard; ip addr add $0/30 dev plain`
		own := netip.AddrFrom4([4]byte{192, 0, 2, byte(1 + i)})
		if _, err := m.netns().Run("sh", "-ec", script, own.String()); err != nil {
			b.Fatal(err)
		}
		other := wgtypes.PeerConfig{
			PublicKey:  keys[1-i].PublicKey(),
			Endpoint:   &net.UDPAddr{IP: c.nodes()[1-i].addresses()[0].AsSlice(), Port: port},
			AllowedIPs: []net.IPNet{{IP: net.IPv4(192, 0, 2, 0).To4(), Mask: net.CIDRMask(30, 32)}},
		}
		settings := wgtypes.Config{PrivateKey: &keys[i], ListenPort: &port, Peers: []wgtypes.PeerConfig{other}}
		withWireGuard(b, m.netns(), func(wg *wgctrl.Client) error { return wg.ConfigureDevice("plain", settings) })
	}
}
