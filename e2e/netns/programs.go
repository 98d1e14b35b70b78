//go:build linux

package netns

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"towtank/e2e/vswitchd"
	"towtank/internal/real/prereq"
	ours "towtank/internal/real/programs"
)

// programs are the paths of our programs that run on nodes.
type programs struct {
	agent, controller, cni, peer string
	agentFlags                   []string // beside those that say where things are
}

// ourPrograms finds our programs beside this one, or builds them.
func ourPrograms() (*programs, error) {
	dir, err := ours.Dir()
	if err != nil {
		return nil, err
	}
	p := programsIn(dir)
	p.agent += "-faults" // towtank-agent --faults would only execute it
	return p, nil
}

// Programs returns an error if our programs are not there and cannot be built: Run needs them.
func Programs() error {
	_, err := ourPrograms()
	return err
}

func programsIn(dir string) *programs {
	at := func(name string) string { return filepath.Join(dir, "towtank-"+name) }
	return &programs{at("agent"), at("controller"), at("cni"), at("peer"), []string{"--faults"}}
}

// Available says what is missing on this machine, nil if nothing is.
func Available() error {
	if os.Geteuid() != 0 {
		return errors.New("it needs root")
	}
	for _, p := range prereq.NodePrograms {
		if _, err := exec.LookPath(p.Name); err != nil {
			return fmt.Errorf("%w (Debian: %s)", err, p.Package)
		}
	}
	return vswitchd.Available()
}
