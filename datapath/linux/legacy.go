//go:build linux

package linux

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync"

	"towtank/datapath"
	"towtank/datapath/host"
)

// A packet has to pass the filters of both nftables and iptables-legacy. So where somebody filters with the second, it
// gets a copy of our table filter. The other tables get none: an agent that is rolled back would leave it there, with
// marks that stand for other Egress IPs by then.

func legacyProgram(f host.Family) string { return iptablesProgram(f) + "-legacy" }

// iptablesIsLegacy reports whether the program iptables is iptables-legacy itself.
var iptablesIsLegacy = sync.OnceValue(func() bool {
	version, err := runCommand("", "iptables", "--version")
	return err == nil && !strings.Contains(version, "nf_tables")
})

// legacyTable returns a table of iptables-legacy if it is to have our rules, else nil.
func legacyTable(f host.Family, table string) (liveTable, error) {
	if table != "filter" {
		return nil, nil
	}
	// To ask the program would load the table.
	names, err := os.ReadFile("/proc/thread-self/net/" + strings.TrimSuffix(iptablesProgram(f), "tables") + "_tables_names")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if !slices.Contains(strings.Fields(string(names)), table) || iptablesIsLegacy() {
		return nil, nil
	}
	text, err := runCommand("", legacyProgram(f)+"-save", "-t", table)
	inUse := strings.Contains(text, "\n-A ") || strings.Contains(text, " DROP [") ||
		strings.Contains(text, "\n:"+host.SetPrefix)
	if !inUse {
		return nil, err
	}
	return parseTables(f, text)[table], nil
}

// mergeLegacyCopy returns the objects of a table and of its copy. A rule that only one of them has is not in its place: it is
// put again, or deleted.
func mergeLegacyCopy(primary, copied []host.IPTables) []host.IPTables {
	const legacyMarker = "iptables-legacy"
	left := map[datapath.Key]host.IPTables{}
	for _, o := range copied {
		left[o.Key()] = o
	}
	for i, o := range primary {
		if o.Rule != "" && o.Behind == "" && left[o.Key()] != o {
			primary[i].Behind = legacyMarker
		}
		delete(left, o.Key())
	}
	for _, o := range copied {
		if _, only := left[o.Key()]; only && o.Rule != "" {
			o.Behind = legacyMarker
			primary = append(primary, o)
		}
	}
	return primary
}
