package check

import (
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
)

// slowPeer is a peer whose transfers take a given time. The sender's checksum is always "intact".
type slowPeer struct {
	dialer
	takes    time.Duration
	received string
}

func (p slowPeer) Transfer(peer.Flow, int64) (sent, received string, err error) {
	time.Sleep(p.takes) // the transfer is slow
	return "intact", p.received, nil
}

// A peer waits two minutes for a stalled stream, which is longer than a whole check may take.
func TestBulkMustArriveIntactAndInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ask := func(takes time.Duration, received string) error {
			bulk := &probe{row: rowBulk, from: &client{peer: slowPeer{takes: takes, received: received}}}
			bulk.attempt()
			NewWithT(t).Expect(bulk.ok).To(Equal(bulk.err == nil))
			return bulk.err
		}
		g := NewWithT(t)
		g.Expect(ask(time.Second, "intact")).To(Succeed())
		g.Expect(ask(time.Second, "other")).To(MatchError("the data arrived damaged"))
		g.Expect(ask(2*time.Minute, "intact")).To(MatchError("the data did not arrive within 5s"))
		time.Sleep(2 * time.Minute) // the stalled call ends
	})
}
