// Package bundle collects from a real cluster what a bug report needs, and rebuilds that cluster in the tank.
//
//	cluster ─▶ collect.go, objects.go: what is read, and what of it is kept ─▶ write.go ─▶ FILE.tar.gz ─▶ read.go
//	   └─▶ Source.Read, for towtank trace ─▶ Bundle ◀───────────────────────────────────────────────────────┘
//	Bundle ─▶ compare.go: each node against a dry run of its agent ─▶ plan.go: a scenario with the real identities
//
// docs/reference/trace.md has the format.
package bundle

import (
	"path"
	"time"

	"towtank/internal/try/plan"
)

// formatVersion is the version of the layout. Files and keys may be added without a new one.
const formatVersion = 1

// The files that are read again; the others are for people.
const (
	headerFile   = "bundle.json"
	objectsFile  = "objects.json"
	settingsFile = "settings.yaml"
	problemsFile = "problems.txt"
	snapshotFile = "node.json"
)

func nodeFile(node, name string) string { return path.Join("nodes", node, name) }

// header is the first file.
type header struct {
	Format  int       `json:"format"`
	Towtank string    `json:"towtank"` // the version that wrote it
	Taken   time.Time `json:"taken"`
}

// Bundle is what the tank needs of a cluster.
type Bundle struct {
	Mode plan.Mode

	// Name is the file, or the address of the cluster.
	Name string

	objects          []byte            // a List
	settings         []byte            // of the ConfigMap; nil if it was not read
	snapshotByNode   map[string][]byte // snapshots, by node
	connectionCounts []byte            // the counts of connections; nil if it has none
	problems         []string          // what could not be read
}
