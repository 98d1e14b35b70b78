//go:build linux

package linux

import (
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// dumpLeftovers returns what Antrea's agent left. Once there is nothing it does not look again: nobody makes it anew.
func (h *Host) dumpLeftovers(names map[int]string) ([]datapath.Object, error) {
	if h.tidy {
		return nil, nil
	}
	list, err := host.Leftovers(slices.Sorted(maps.Values(names)), families(), func(line string) (string, error) {
		for _, f := range families() {
			if line == tool(f)+"-save" {
				text, _, err := saveText(f, tool(f))
				return text, err
			}
		}
		return shell(line)
	})
	if err != nil {
		return nil, err
	}
	h.tidy = len(list) == 0
	var out []datapath.Object
	for _, l := range list {
		out = append(out, l)
	}
	return out, nil
}

// shell runs a command line in the namespace of the calling thread, which must be locked.
func shell(line string) (string, error) { return command("", "sh", "-c", line) }
