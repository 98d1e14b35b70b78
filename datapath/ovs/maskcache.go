package ovs

import "towtank/datapath/unixctl"

// enlargeMaskCache sets the kernel datapath's mask cache to the largest size that it allows, 32 kB for each CPU. For a
// packet that misses this cache, the kernel tries one mask after another. Each direction of a connection uses one entry
// for each recirculation, so a few dozen connections fill the default of 256 entries.
func enlargeMaskCache(ctl *unixctl.Client) {
	_, _ = ctl.Call("dpctl/cache-set-size", "system@ovs-system", "masks-cache", "4096") // an error only costs speed
}
