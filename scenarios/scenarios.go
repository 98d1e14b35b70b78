// Package scenarios embeds Towtank's own scenario files, which the towtank command offers as builtin:PATH. Its tests
// run every file in the simulator. README.md lists the folders of files, and the packages that parse, run and judge
// them.
package scenarios

import "embed"

// Files contains the scenario files and the tour's manifests. Its paths are relative to this folder.
//
//go:embed */*.scenario gallery/bugs/*.scenario tour/*.yaml
var Files embed.FS
