//go:build linux

package fabric

import (
	"fmt"
	"os"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/lib/cleanup"
)

func newFabric(t *testing.T) *Fabric {
	t.Helper()
	t.Cleanup(cleanup.Run)
	f, err := New(fmt.Sprintf("tt%d-fabric", os.Getpid()))
	if err != nil && os.Getenv("TOWTANK_ROOT") == "1" {
		t.Fatal(err)
	} else if err != nil {
		t.Skip("a fabric needs root:", err) // a developer may not be root; CI sets TOWTANK_ROOT and fails above
	}
	t.Cleanup(f.Close)
	return f
}

func TestSyncEndsIfItsFrameIsLost(t *testing.T) {
	g := NewWithT(t)
	f := newFabric(t)
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	g.Expect(unix.SetsockoptSockFprog(f.captureFD, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)).To(Succeed())
	ended := make(chan error, 1)
	go func() { ended <- f.Sync() }()
	g.Consistently(ended, 2*syncRetry).ShouldNot(Receive())

	g.Expect(unix.SetsockoptInt(f.captureFD, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)).To(Succeed())
	g.Eventually(ended, time.Minute).Should(Receive(Succeed()))
}

// burst sends frames while the reader is stopped.
func burst(g *WithT, f *Fabric, frames int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for range frames {
		g.Expect(unix.Sendto(f.captureFD, make([]byte, 1400), 0, &unix.SockaddrLinklayer{Ifindex: 1})).To(Succeed())
	}
}

func TestBurstWaitsForTheReader(t *testing.T) {
	g := NewWithT(t)
	f := newFabric(t)
	burst(g, f, 2000)
	g.Expect(f.Sync()).To(Succeed())
}

// Follow ignores the error of its own Sync, so later calls must report the loss too.
func TestSyncReportsLostFrames(t *testing.T) {
	g := NewWithT(t)
	f := newFabric(t)
	burst(g, f, 2*captureBuffer/1400) // the kernel doubles the size that was set
	f.Follow("token")()
	g.Expect(f.Sync()).To(MatchError(ContainSubstring("the capture has lost")))
}
