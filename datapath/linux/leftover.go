//go:build linux

package linux

import (
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// dumpLeftovers returns the host objects that Antrea's agent left behind. Once it finds none, it stops searching,
// because nothing creates them again.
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

// runShell runs a shell command line in the namespace of the calling thread, which must be locked.
func runShell(line string) (string, error) { return runCommand("", "sh", "-c", line) }
