// Package towtank has the scenarios that are built into the command line. Tests begin with package towtank/tank.
package towtank

import "embed"

// Scenarios has the shipped scenario files and the tour's manifest, below the directory scenarios.
//
//go:embed scenarios/*/*.scenario scenarios/gallery/bugs/*.scenario scenarios/tour/*.yaml
var Scenarios embed.FS
