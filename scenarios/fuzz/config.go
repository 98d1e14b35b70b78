package fuzz

import (
	"fmt"
	"strings"

	"towtank/lib/spelling"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
)

// Config determines what kind of scenarios are generated.
type Config struct {
	// Steps is the approximate number of steps before the scripted sequences (episodes), from MinSteps to MaxSteps.
	Steps   int
	Nodes   int    // from 1 to MaxNodes
	Profile string // one of Profiles
	// Datapath is the datapath that the simulator models: lang.Kernel or lang.Userspace. If it is empty, even seeds use
	// the kernel datapath and odd seeds the userspace datapath.
	Datapath string
	// Kill, written as NODE:WRITES:die or NODE:WRITES:die-after, kills the agent of NODE at the write that follows its
	// first WRITES writes. It requires SweepProfile.
	Kill string
	// Without is a comma-separated list of invariant exemptions to turn off. It does not change the generated
	// scenarios.
	Without string
	// OneCard keeps the generator from connecting the nodes' second cards to a network.
	OneCard bool `json:",omitempty"`
	// NoFieldChanges leaves out the changes from the table of fields that the agent reads.
	NoFieldChanges bool `json:",omitempty"`
}

// Bounds of the fields of a Config.
const (
	MinSteps = 30
	MaxSteps = 20000
	MaxNodes = 9
)

// DefaultConfig returns the default configuration: 300 steps, three nodes and the profile "all".
func DefaultConfig() Config { return Config{Steps: 300, Nodes: 3, Profile: "all"} }

// Check validates the configuration. The error names the invalid field and its allowed values.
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

// Args returns the command-line flags for the fields that differ from DefaultConfig, each with a leading space.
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
