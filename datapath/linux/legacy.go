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

// A packet must pass the filters of both nftables and iptables-legacy. So if another program filters with
// iptables-legacy, we copy our rules in the filter table there. The other tables are not copied: an agent that is
// rolled back would leave the copies behind, with marks that later stand for other Egress IPs.

func legacyProgram(f host.Family) string { return iptablesProgram(f) + "-legacy" }

// iptablesIsLegacy reports whether the iptables program uses the legacy backend instead of nf_tables.
var iptablesIsLegacy = sync.OnceValue(func() bool {
	version, err := runCommand("", "iptables", "--version")
	return err == nil && !strings.Contains(version, "nf_tables")
})

// legacyTable returns the named table of iptables-legacy if Towtank must keep a copy of its rules there, and nil
// otherwise. A packet must pass the filters of both iptables backends, so a copy is needed if all of these hold:
//   - The table is the filter table.
//   - The iptables program itself uses nf_tables.
//   - The legacy table has a rule, a DROP policy or one of Towtank's chains.
func legacyTable(f host.Family, table string) (liveTable, error) {
	if table != "filter" {
		return nil, nil
	}
	// Check /proc first, because running iptables-legacy-save would load the table.
	path := "/proc/thread-self/net/" + strings.TrimSuffix(iptablesProgram(f), "tables") + "_tables_names"
	names, err := os.ReadFile(path)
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

// mergeLegacyCopy merges Towtank's rules from two versions of an iptables table. The slice primary comes from
// nf_tables, and the slice copied comes from iptables-legacy. The result holds all of the primary objects, and the
// rules that exist only in the legacy copy.
//
// If a rule is missing or different on one side, its Behind field is set in the result. That marks the rule as
// misplaced, so that the agent writes the rule again or deletes it.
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
