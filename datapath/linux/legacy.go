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

// legacyTable reads the given table from iptables-legacy, and returns it if Towtank must keep a copy of its rules in
// that table. If no copy is needed, it returns nil. A packet must pass the filters of both iptables backends, so a copy
// is needed if all of these hold:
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

// mergeLegacyCopy merges Towtank's rules from two versions of an iptables table: nftObjects from nf_tables, and
// legacyObjects from iptables-legacy. The result holds all of nftObjects, and the rules that exist only in
// legacyObjects.
//
// If a rule is missing or different in one version, the result marks the rule as misplaced by setting its Behind field.
// The agent then writes the rule again or deletes it.
func mergeLegacyCopy(nftObjects, legacyObjects []host.IPTables) []host.IPTables {
	const legacyMarker = "iptables-legacy"
	left := map[datapath.Key]host.IPTables{}
	for _, o := range legacyObjects {
		left[o.Key()] = o
	}
	for i, o := range nftObjects {
		if o.Rule != "" && o.Behind == "" && left[o.Key()] != o {
			nftObjects[i].Behind = legacyMarker
		}
		delete(left, o.Key())
	}
	for _, o := range legacyObjects {
		if _, only := left[o.Key()]; only && o.Rule != "" {
			o.Behind = legacyMarker
			nftObjects = append(nftObjects, o)
		}
	}
	return nftObjects
}
