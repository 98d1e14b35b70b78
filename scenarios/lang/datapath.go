package lang

import "slices"

// The datapaths of Open vSwitch.
const (
	Kernel    = "kernel"
	Userspace = "userspace"
)

// SimKernel stands for the simulator with the kernel's datapath where a backend is asked for: in Instance.RunsOn and
// File.Options. Both prefixes [sim] and [kernel] hold there.
const SimKernel = "sim+kernel"

// prefixBackends are all in which a line can run.
var prefixBackends = append(slices.Clone(Backends), SimKernel)

// fixedDatapaths has the datapath of each backend that has no choice; that of a cluster is not known.
var fixedDatapaths = map[string]string{"ovsdummy": Userspace, "netns": Userspace, "kernel": Kernel, "cluster": ""}

// HasDatapath reports whether a backend can give a datapath. Each gives "", its own.
func HasDatapath(backend, datapath string) bool {
	own, fixed := fixedDatapaths[backend]
	return !fixed || datapath == "" || datapath == own
}
