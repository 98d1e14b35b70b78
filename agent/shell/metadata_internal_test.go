package shell

import (
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
)

// suspicionOfN1 returns memberlist's message that suspects the given incarnation of the node n1: the message type,
// followed by a map in MessagePack.
func suspicionOfN1(incarnation uint32) []byte {
	return binary.BigEndian.AppendUint32([]byte("\x03\x82\xa4Node\xa2n1\xabIncarnation\xce"), incarnation)
}

// At the end of a partition, a node becomes ready at the same time as it refutes the reports of its death.
func TestReadinessIsAdvertisedDuringRefutations(t *testing.T) {
	g := NewWithT(t)
	free, err := net.Listen("tcp", "127.0.0.1:0")
	g.Expect(err).NotTo(HaveOccurred())
	address := netip.MustParseAddrPort(free.Addr().String())
	g.Expect(free.Close()).To(Succeed())
	m, err := NewMembers(NewQueue(), MembersConfig{Node: "n1", Bind: address}, func(any) {}, klog.Background())
	g.Expect(err).NotTo(HaveOccurred())
	defer m.Close()
	conn, err := net.Dial("udp", address.String())
	g.Expect(err).NotTo(HaveOccurred())
	defer conn.Close()

	var isDone atomic.Bool
	var accuser sync.WaitGroup
	defer accuser.Wait()
	accuser.Go(func() {
		defer isDone.Store(true)
		for i := range uint32(30_000) {
			_, _ = conn.Write(suspicionOfN1(i * 100_000)) // A lost packet does no harm.
		}
	})
	for !isDone.Load() {
		for _, readiness := range []boundary.Readiness{boundary.Stale, boundary.Ready} {
			m.SetReadiness(readiness)
			g.Expect(string(m.list.LocalNode().Meta)).To(Equal("5:" + string(readiness)))
		}
	}
	g.Eventually(m.list.GetHealthScore, "1m").Should(BeNumerically(">", 0), "the node has refuted nothing")
}
