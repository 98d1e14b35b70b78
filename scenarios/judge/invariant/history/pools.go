package history

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
)

// PoolPrefixLength returns the prefix length in the subnetInfo of the pool whose ranges contain the address ip, or 0 if
// there is none. A device with a shorter prefix is not the card of the address, unless it is the uplink.
func PoolPrefixLength(pools map[string]*v1beta1.ExternalIPPool, ip netip.Addr) (length int) {
	hasAddress := func(r v1beta1.IPRange) bool {
		if cidr, err := netip.ParsePrefix(r.CIDR); err == nil {
			return cidr.Contains(ip)
		}
		start, _ := netip.ParseAddr(r.Start)
		end, _ := netip.ParseAddr(r.End)
		return start.IsValid() && start.Compare(ip) <= 0 && ip.Compare(end) <= 0
	}
	for _, pool := range pools { //determinism:ignore the maximum is the same in any order
		if info := pool.Spec.SubnetInfo; info != nil && slices.ContainsFunc(pool.Spec.IPRanges, hasAddress) {
			length = max(length, int(info.PrefixLength))
		}
	}
	return length
}
