//go:build linux

package linux

import (
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// dumpLeftovers returns the objects that Antrea's agent left behind on the node, such as its links, iptables chains and
// ipsets. Once a call finds none, later calls skip the search, because nothing creates these objects again.
func (h *Host) dumpLeftovers(names map[int]string) ([]datapath.Object, error) {
	if h.noLeftovers {
		return nil, nil
	}
	list, err := host.Leftovers(slices.Sorted(maps.Values(names)), families(), func(line string) (string, error) {
		for _, f := range families() {
			if line == iptablesProgram(f)+"-save" {
				text, _, err := saveText(f, iptablesProgram(f))
				return text, err
			}
		}
		return runShell(line)
	})
	if err != nil {
		return nil, err
	}
	h.noLeftovers = len(list) == 0
	var out []datapath.Object
	for _, l := range list {
		out = append(out, l)
	}
	return out, nil
}

// runShell runs a shell command line in the network namespace of the calling thread, and returns the standard output.
// The calling goroutine must be locked to its OS thread.
func runShell(line string) (string, error) { return runCommand("", "sh", "-c", line) }
