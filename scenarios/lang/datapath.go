package lang

import "slices"

// The datapaths of Open vSwitch.
const (
	Kernel    = "kernel"
	Userspace = "userspace"
)

// SimKernel is the backend name for the simulator when it models the kernel datapath. Pass it to Instance.RunsOn and
// File.Options. Lines with the prefix [sim] and lines with the prefix [kernel] both run on it.
const SimKernel = "sim+kernel"

// prefixBackends lists all backend names that a line's prefix, such as [sim], is matched against: the names in
// Backends, and SimKernel.
var prefixBackends = append(slices.Clone(Backends), SimKernel)

// fixedDatapaths maps each backend that offers no choice of OVS datapath to the datapath that it uses. The value for
// the backend "cluster" is empty, because its datapath is unknown.
var fixedDatapaths = map[string]string{"ovsdummy": Userspace, "netns": Userspace, "kernel": Kernel, "cluster": ""}

// HasDatapath reports whether the named backend supports the given OVS datapath, Kernel or Userspace. It always returns
// true for an empty datapath, which means the backend's default.
func HasDatapath(backend, datapath string) bool {
	own, fixed := fixedDatapaths[backend]
	return !fixed || datapath == "" || datapath == own
}
