package addresses

import (
	"cmp"
	"fmt"
	"net/netip"

	"k8s.io/apimachinery/pkg/api/resource"
)

// bandwidth returns the rate limit (kbit/s) and the burst (kbit) of an Egress IP. An address has only one meter. If
// several Egresses share the address, the oldest with a valid limit decides. The result ok is false if there is no
// limit.
func (v *view) bandwidth(ip netip.Addr) (rate, burst uint32, ok bool) {
	for _, name := range v.placedEgresses.Get(ip) {
		eg := v.Egresses.Get(name)
		if eg == nil || eg.Spec.Bandwidth == nil {
			continue
		}
		r, errRate := kilobits(eg.Spec.Bandwidth.Rate)
		b, errBurst := kilobits(eg.Spec.Bandwidth.Burst)
		if errRate != nil || errBurst != nil || r == 0 {
			continue
		}
		if least := v.minBurst(r); cmp.Or(b, r) < least { // without a burst a meter holds one second
			b = least
		}
		return r, b, true
	}
	return 0, 0, false
}

// minBurst returns the smallest bucket size, in kbit, with which an Open vSwitch meter reaches the given rate in
// kbit/s. Meters refill in whole milliseconds, and not at all if one millisecond's worth overfills the bucket. A packet
// that is larger than the bucket never passes.
func (v *view) minBurst(rate uint32) uint32 {
	tenMilliseconds := rate / 100
	if v.InKernel() {
		return max(tenMilliseconds, offloadedPackets*offloadedPacket)
	}
	return max(tenMilliseconds, uint32(v.Cfg.UplinkMTU)*8/1000+1)
}

// These constants give the smallest meter bucket on the kernel datapath: offloadedPackets packets of offloadedPacket
// kbit each. With TCP segmentation offload, the kernel meters up to 64 KB as one packet. TCP needs several such packets
// in flight to recover from a drop without a timeout.
const (
	offloadedPacket  = 64*1024*8/1000 + 1 // kbit
	offloadedPackets = 4
)

// kilobits parses a Kubernetes quantity of bits, and returns it in kilobits.
func kilobits(text string) (uint32, error) {
	q, err := resource.ParseQuantity(text)
	if err != nil {
		return 0, fmt.Errorf("bandwidth %q: %w", text, err)
	}
	k := q.Value() / 1000
	if k < 0 || k > 1<<32-1 {
		return 0, fmt.Errorf("bandwidth %q: want 1k to 4294967295k", text)
	}
	return uint32(k), nil
}
