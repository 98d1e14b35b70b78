package packet_test

import (
	"testing"

	"towtank/sim/packet"
)

func TestManyBroadcastsAreNotALoop(t *testing.T) {
	q := &packet.Queue{Hosts: 100}
	heard := 0
	q.Add(func() {
		for range 2 * 100 * 100 {
			q.Add(func() { heard++ })
		}
	})
	if heard != 20000 || q.Err() != nil {
		t.Errorf("%d were heard: %v", heard, q.Err())
	}
}
