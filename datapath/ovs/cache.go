package ovs

import "towtank/datapath/unixctl"

// enlargeMaskCache gives the kernel's datapath the largest cache of masks that it allows, 32 kB for each processor. A
// packet that misses this cache is looked up with one mask after another. Each direction of a connection takes an entry
// for each recirculation, so a few dozen connections fill the default of 256 entries.
func enlargeMaskCache(ctl *unixctl.Client) {
	_, _ = ctl.Call("dpctl/cache-set-size", "system@ovs-system", "masks-cache", "4096") // only speed depends on it
}
