package ovs

import "towtank/datapath/unixctl"

// enlargeMaskCache sets the kernel datapath's mask cache to the largest size that the kernel allows, 32 kB for each
// CPU. When a packet misses this cache, the kernel must try the flow masks one by one. Each direction of a connection
// uses one cache entry for each recirculation, so a few dozen connections fill the default of 256 entries.
func enlargeMaskCache(ctl *unixctl.Client) {
	_, _ = ctl.Call("dpctl/cache-set-size", "system@ovs-system", "masks-cache", "4096") // an error only costs speed
}
