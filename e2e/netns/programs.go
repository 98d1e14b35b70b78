//go:build linux

package netns

import (
	"fmt"
	"os/exec"
	"path/filepath"

	"towtank/e2e/machine/namespace"
	"towtank/e2e/machine/prereq"
	ours "towtank/e2e/machine/programs"
	"towtank/e2e/machine/vswitchd"
)

// programs holds the paths of the Towtank executables that a cluster runs.
type programs struct {
	agent, controller, cni, peer string
	agentFlags                   []string // in addition to the flags for the node name and paths
	// settings are added to the settings file that the scenario's options give.
	settings map[string]any
}

// ourPrograms finds Towtank's executables next to the running one, or builds them.
func ourPrograms() (*programs, error) {
	dir, err := ours.Dir()
	if err != nil {
		return nil, err
	}
	p := programsIn(dir)
	p.agent += "-faults" // towtank-agent --faults would only execute it
	return p, nil
}

// Programs returns an error if the Towtank executables that Run needs can neither be found nor built.
func Programs() error {
	_, err := ourPrograms()
	return err
}

func programsIn(dir string) *programs {
	at := func(name string) string { return filepath.Join(dir, "towtank-"+name) }
	return &programs{
		agent:      at("agent"),
		controller: at("controller"),
		cni:        at("cni"),
		peer:       at("peer"),
		agentFlags: []string{"--faults"},
	}
}

// Available returns an error if this machine cannot run real nodes, because the process is not root or a tool is
// missing.
func Available() error {
	if err := namespace.Available(); err != nil {
		return err
	}
	for _, p := range prereq.NodePrograms {
		if _, err := exec.LookPath(p.Name); err != nil {
			return fmt.Errorf("%w (Debian: %s)", err, p.Package)
		}
	}
	return vswitchd.Available()
}
