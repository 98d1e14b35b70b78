package lang

import "slices"

// The datapaths of Open vSwitch.
const (
	Kernel    = "kernel"
	Userspace = "userspace"
)

// SimKernel is the backend name to pass to Instance.RunsOn and File.Options for the simulator with the kernel datapath.
// It matches both the prefixes [sim] and [kernel].
const SimKernel = "sim+kernel"

// prefixBackends lists all names that line prefixes are matched against: the backends, and SimKernel.
var prefixBackends = append(slices.Clone(Backends), SimKernel)

// fixedDatapaths maps each backend that offers no choice of datapath to its datapath. A cluster's datapath is unknown.
var fixedDatapaths = map[string]string{"ovsdummy": Userspace, "netns": Userspace, "kernel": Kernel, "cluster": ""}

// HasDatapath reports whether backend supports datapath. Every backend supports "", which means its default.
func HasDatapath(backend, datapath string) bool {
	own, fixed := fixedDatapaths[backend]
	return !fixed || datapath == "" || datapath == own
}
