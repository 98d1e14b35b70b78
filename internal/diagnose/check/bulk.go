package check

import (
	"context"
	"errors"
	"fmt"
	"time"

	"towtank/agent/config"
	"towtank/internal/peer"
)

// These are the size and the timeout of the test that sends a large amount of data over TCP. Only a TCP stream makes
// the kernel offload segmentation to the network card. If the card segments tunnel packets wrongly, single packets
// still arrive, but a stream stalls or progresses only by retransmissions.
const (
	bulkBytes   = 256_000
	bulkTimeout = 5 * time.Second
)

// sendBulk makes the given client send a TCP stream of bulkBytes bytes to the destination of flow f. It returns an
// error unless the data arrives intact within bulkTimeout.
func sendBulk(from dialer, f peer.Flow) error {
	ctx, cancel := context.WithTimeout(context.Background(), bulkTimeout)
	defer cancel()
	err, inTime := unlessDone(ctx, func() error {
		sent, received, err := from.Transfer(f, bulkBytes)
		if err == nil && sent != received {
			return errors.New("the data arrived damaged")
		}
		return err
	})
	if !inTime {
		return fmt.Errorf("the data did not arrive within %s", bulkTimeout)
	}
	return err
}

// whyBulkFailed returns the explanation for a failed bulk TCP probe between two nodes that can exchange single
// full-size packets. The text suggests which offload features of the network cards to turn off.
func (f *clusterState) whyBulkFailed(t *probe) string {
	features := "tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off"
	if f.settings.TrafficMode == config.NoEncap || f.encrypts() { // the card sees no tunnel
		features = "tso off gro off"
	}
	return fmt.Sprintf("single packets go from Pods on %s to Pods on %s, but %d kB of TCP do not (%s): the offload of "+
		"a network card may be broken; on both nodes, run ethtool -K INTERFACE %s",
		t.from.node, t.node, bulkBytes/1000, describeFailure(t), features)
}
