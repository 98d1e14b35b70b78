package egress

import (
	"cmp"
	"fmt"
	"net/netip"

	"k8s.io/apimachinery/pkg/api/resource"
)

// bandwidth returns the limit of the oldest Egress of an address, in kbit/s and kbit: one address has
// one meter.
func (v *view) bandwidth(ip netip.Addr) (rate, burst uint32, ok bool) {
	for _, name := range v.holders.Get(ip) {
		eg := v.Egresses.Get(name)
		if eg == nil || eg.Spec.Bandwidth == nil {
			continue
		}
		r, errRate := kilobits(eg.Spec.Bandwidth.Rate)
		b, errBurst := kilobits(eg.Spec.Bandwidth.Burst)
		if errRate != nil || errBurst != nil || r == 0 {
			continue
		}
		if least := v.leastBurst(r); cmp.Or(b, r) < least { // without a burst a meter holds one second
			b = least
		}
		return r, b, true
	}
	return 0, 0, false
}

// leastBurst returns the smallest bucket with which a meter passes its rate, in kbit. Meters fill in whole
// milliseconds, and never if one of them overfills the bucket. A packet that is larger than the bucket never passes.
func (v *view) leastBurst(rate uint32) uint32 {
	tenMilliseconds := rate / 100
	if v.InKernel() {
		return max(tenMilliseconds, offloadedPackets*offloadedPacket)
	}
	return max(tenMilliseconds, uint32(v.Cfg.UplinkMTU)*8/1000+1)
}

// The kernel meters as one packet what TCP leaves to the network card to cut up. TCP needs several of them in flight
// to recover from a drop without a timeout.
const (
	offloadedPacket  = 64*1024*8/1000 + 1 // kbit
	offloadedPackets = 4
)

// kilobits reads a quantity of bits.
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
