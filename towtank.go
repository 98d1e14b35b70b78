// Package towtank embeds the scenarios that are built into the towtank command. To write Go tests against the
// simulator, start with package towtank/tank.
package towtank

import "embed"

// Scenarios contains the shipped scenario files and the tour's manifest. All paths start with "scenarios/".
//
//go:embed scenarios/*/*.scenario scenarios/gallery/bugs/*.scenario scenarios/tour/*.yaml
var Scenarios embed.FS
