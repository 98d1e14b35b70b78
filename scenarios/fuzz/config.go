package fuzz

import (
	"fmt"
	"strings"

	"towtank/internal/ground/spelling"
	"towtank/internal/invariant"
	"towtank/scenarios/lang"
)

// Config says what kind of scenarios are generated.
type Config struct {
	Steps   int    // about how many steps a scenario has, from MinSteps to MaxSteps
	Nodes   int    // from 1 to MaxNodes
	Profile string // one of Profiles
	// Datapath is what the simulator models: lang.Kernel or lang.Userspace. "": the kernel's for even seeds.
	Datapath string
	// Kill, as NODE:WRITES:die or NODE:WRITES:die-after, kills an agent after so many writes. It needs SweepProfile.
	Kill string
	// Without names exemptions of the invariants that are switched off, with commas. It does not change the scenarios.
	Without string
}

// Bounds of the fields of a Config.
const (
	MinSteps = 30
	MaxSteps = 20000
	MaxNodes = 9
)

// DefaultConfig returns the configuration that is used if nothing else is asked for.
func DefaultConfig() Config { return Config{Steps: 300, Nodes: 3, Profile: "all"} }

// Check returns an error that says what is wrong with a configuration, and what is allowed.
func (c Config) Check() error { return c.check() }

func (c Config) check() error {
	if c.Steps < MinSteps || c.Steps > MaxSteps {
		return fmt.Errorf("steps: found %d, allowed %d to %d", c.Steps, MinSteps, MaxSteps)
	}
	if c.Nodes < 1 || c.Nodes > MaxNodes {
		return fmt.Errorf("nodes: found %d, allowed 1 to %d", c.Nodes, MaxNodes)
	}
	if profiles[c.Profile] == nil {
		return fmt.Errorf("profile: found %q%s; known: %s", c.Profile, spelling.Hint(c.Profile, Profiles()),
			strings.Join(Profiles(), ", "))
	}
	if d := c.Datapath; d != "" && d != lang.Kernel && d != lang.Userspace {
		return fmt.Errorf("datapath: found %q, allowed: %s, %s", d, lang.Kernel, lang.Userspace)
	}
	if err := invariant.CheckExemptions(c.Without); err != nil {
		return fmt.Errorf("without: %w", err)
	}
	if c.Kill == "" {
		return nil
	}
	if c.Profile != SweepProfile {
		return fmt.Errorf("kill: allowed with the profile %s only", SweepProfile)
	}
	_, _, err := killSteps(c.Kill)
	return err
}

// Args returns the configuration as options of the command line, "" for the default one.
func (c Config) Args() string {
	d := DefaultConfig()
	out := ""
	if c.Steps != d.Steps {
		out += fmt.Sprintf(" --steps %d", c.Steps)
	}
	if c.Nodes != d.Nodes {
		out += fmt.Sprintf(" --nodes %d", c.Nodes)
	}
	if c.Profile != d.Profile {
		out += " --profile " + c.Profile
	}
	if c.Datapath != d.Datapath {
		out += " --datapath " + c.Datapath
	}
	if c.Kill != "" {
		out += " --kill " + c.Kill
	}
	if c.Without != "" {
		out += " --without " + c.Without
	}
	return out
}
