package shell

import (
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	. "github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// releasedMessage returns a gossip message that release 0.8.0 has encoded, without memberlist's framing.
func releasedMessage(g Gomega, name string) []byte {
	data, err := os.ReadFile(filepath.Join("testdata", "released", "0.8.0", name))
	g.Expect(err).NotTo(HaveOccurred())
	return data
}

var releasedClaims = []boundary.Claim{
	{IP: netip.MustParseAddr("172.18.0.50"), Holder: "n1", Term: 3, Grade: boundary.GradeCordoned, Revision: 2},
	{IP: netip.MustParseAddr("fd00:18::50"), Holder: "n2", Term: 7, Released: true, Revision: 1},
}

// unconnectedMembers returns the Members of the node n0 without a network, after n1 and n2 have joined with the
// metadata of release 0.8.0.
func unconnectedMembers(t *testing.T) *Members {
	m := &Members{cfg: MembersConfig{Node: "n0"}, log: klog.Background()}
	m.gossip = membership.NewGossip(time.Now(), membership.Config{
		Node:    "n0",
		Timeout: time.Hour,
		Rejoin:  time.Hour,
		Random:  func(int) int { return 0 },
	})
	m.broadcasts = &memberlist.TransmitLimitedQueue{RetransmitMult: claimRetransmits, NumNodes: m.numMembers}
	t.Cleanup(func() { m.step(m.gossip.Stop) })
	for _, name := range []string{"n1", "n2"} {
		node := &memberlist.Node{Name: name, Meta: releasedMessage(NewWithT(t), "metadata")}
		eventDelegate{m}.NotifyJoin(node)
	}
	return m
}

func TestReleasedMetadataAndClaims(t *testing.T) {
	g := NewWithT(t)
	m := unconnectedMembers(t)
	gossipDelegate{m}.NotifyMsg(releasedMessage(g, "claims"))
	m.mu.Lock()
	event, _ := m.gossip.TakeEvent()
	m.mu.Unlock()
	g.Expect(event.Readiness).To(HaveKeyWithValue("n1", boundary.NoRouter))
	g.Expect(event.Claims).To(Equal(releasedClaims[:1])) // The second entry withdraws a claim.
	g.Expect(event).To(HaveField("Older", BeEmpty()))
	g.Expect(encodeClaims(releasedClaims)).To(BeEquivalentTo(releasedMessage(g, "claims")))
}

func TestReleasedStateExchange(t *testing.T) {
	g := NewWithT(t)
	text := string(releasedMessage(g, "state"))
	want := membership.State{Claims: releasedClaims, Silent: []membership.SilentNode{
		{Name: "n3", Metadata: membership.MetadataOf(boundary.Stale)},
		{Name: "n4"},
		{Name: "n5", IsUnattended: true, GraceLeft: 90 * time.Second},
	}}
	g.Expect(decodeState(text, klog.Background())).To(Equal(want))
	g.Expect(encodeState(want)).To(Equal(text))
}

func TestReleasedGreeting(t *testing.T) {
	g := NewWithT(t)
	reply := releasedMessage(g, "greeting")
	near, far := net.Pipe()
	request := make(chan []byte, 1)
	go func() {
		defer far.Close()
		first := make([]byte, 1)
		_, _ = io.ReadFull(far, first) // The test checks the byte.
		request <- first
		_, _ = far.Write(reply)
	}()
	m := &Members{port: &gossipPort{Transport: pipeTransport{conn: near}}}
	metadata, isAgent := m.port.greet("n1")
	g.Expect(<-request).To(Equal(reply[:1]))
	g.Expect(isAgent).To(BeTrue())
	g.Expect(metadata).To(Equal(membership.MetadataOf(boundary.NoRouter)))
}

// pipeTransport is a memberlist.Transport that returns conn for every address.
type pipeTransport struct {
	memberlist.Transport
	conn net.Conn
}

func (t pipeTransport) DialTimeout(string, time.Duration) (net.Conn, error) { return t.conn, nil }

// gob matches fields by their Go names, so this test fails if a field of a Handover is renamed.
func TestReleasedHandovers(t *testing.T) {
	end := netip.MustParseAddrPort
	connections := []boundary.EgressConnection{
		{Proto: 6, Pod: end("10.10.1.2:4000"), Server: end("192.0.2.1:443"), As: end("172.18.0.50:1024"),
			Replied: true, Seconds: 86400},
		{Proto: 17, Pod: end("[fd00:10::2]:5000"), Server: end("[2001:db8::1]:53"), As: end("[fd00:18::50]:65535"),
			Closing: true, Seconds: 30},
	}
	ips := []netip.Addr{releasedClaims[0].IP, releasedClaims[1].IP}
	for name, want := range map[string]boundary.Handover{
		"handover-request": {Step: boundary.AskAll, From: "n2", ID: 7, Attempt: 1, IPs: ips},
		"handover-answer": {Step: boundary.Answer, From: "n1", ID: 7, Attempt: 1, Part: 1, Parts: 2,
			Connections: connections},
		"handover-answer-unpacked": {Step: boundary.Answer, From: "n1", ID: 7, Connections: connections},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			message := releasedMessage(g, name)
			g.Expect(string(message)).To(HavePrefix(handoverPrefix))
			g.Expect(decodeHandover(message[len(handoverPrefix):])).To(Equal(want))
		})
	}
}
