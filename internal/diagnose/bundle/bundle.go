// Package bundle collects the state of a real cluster for a bug report, and rebuilds that cluster in the simulator.
// Start with Source.Write, which creates an archive, and Bundle.Plan, which turns a bundle into a scenario.
//
//   - collect.go reads the cluster, and objects.go removes the fields that may hold secrets.
//   - write.go writes the archive (FILE.tar.gz), and read.go loads it as a Bundle. For towtank trace, Source.Read
//     returns a Bundle without an archive.
//   - compare.go compares each node with a dry run of its agent, and changing.go rules out passing changes.
//   - plan.go builds a scenario that has the real container IDs and port numbers, and down.go finds the dead
//     nodes.
//
// docs/reference/trace.md describes the archive format.
package bundle

import (
	"path"
	"time"

	"towtank/internal/try/plan"
)

// formatVersion is the version of the archive layout. Adding files or JSON keys does not need a new version.
const formatVersion = 1

// Names of the files that Read loads from a bundle. Read also loads flowrecord.BundleFile. All other files of a bundle
// are only for people to read.
const (
	headerFile   = "bundle.json"
	objectsFile  = "objects.json"
	settingsFile = "settings.yaml"
	problemsFile = "problems.txt"
	snapshotFile = "node.json"
)

func nodeFile(node, name string) string { return path.Join("nodes", node, name) }

// header is the content of bundle.json, the first file of an archive.
type header struct {
	Format  int       `json:"format"`
	Towtank string    `json:"towtank"` // the version that wrote it
	Taken   time.Time `json:"taken"`
}

// Bundle holds the data needed to simulate a real cluster: its API objects, the agents' settings, and snapshots of its
// nodes.
type Bundle struct {
	Mode plan.Mode

	// Name is the path of the bundle, or the API server's address if the bundle was read directly from a cluster.
	Name string

	objects          []byte            // the API objects, as a JSON List
	settings         []byte            // settings.yaml of the agents' ConfigMap; nil if it was not read
	snapshotByNode   map[string][]byte // the JSON of each snapshot.Node
	connectionCounts []byte            // the content of flowrecord.BundleFile; nil if the bundle has none
	problems         []string          // a message for each node that could not be read
	// earlier has the findings of the previous collection. It is nil unless ConfirmWith was called.
	earlier map[finding]bool
	// earlierDetached has the Pods that had no interface in the previous collection.
	earlierDetached []plan.DetachedPod
}
