//go:build linux

package linux

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
)

// state is what the kernel has no place for. It is written before the kernel is changed: after a crash it
// claims at most what is found to be the same anyway.
type state struct {
	path string
	// Version is that of the format, see stateVersion.
	Version int `json:"version"`
	// Sysctls holds the value that each of ours had before.
	Sysctls map[string]string `json:"sysctls"`
	// MACs holds the links whose address we set.
	MACs map[string]string `json:"macs"`
	// Moved holds the devices that were moved to containers, by the link that leads there.
	Moved map[string]movedDevice `json:"moved,omitempty"`
	// Raised holds the uplinks that were down until we took them.
	Raised []string `json:"raised,omitempty"`
	// Addresses holds the protocol of ours, by key, for kernels that do not keep it.
	Addresses map[string]uint8 `json:"addresses,omitempty"`
}

// stateVersion is the format that is written. Keys are only added, and those that an agent does not know are left out
// without harm, so a file of any version opens, as does one without.
const stateVersion = 2

// movedDevice is a device of the node in a container.
type movedDevice struct {
	Device string `json:"device"` // its name on the node
	Netns  string `json:"netns"`
	Name   string `json:"name"` // there
	MTU    int    `json:"mtu"`  // on the node
}

func openState(path string) (*state, error) {
	s := &state{path: path, Sysctls: map[string]string{}, MACs: map[string]string{}, Moved: map[string]movedDevice{}}
	if path == "" {
		return nil, errors.New("no state file")
	}
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s, os.MkdirAll(filepath.Dir(path), 0o700)
	case err != nil:
		return nil, fmt.Errorf("state file: %w", err)
	}
	if err := json.Unmarshal(data, s); err != nil {
		return nil, fmt.Errorf("state file %s: %w; it can be removed, former values of sysctls are then not restored",
			path, err)
	}
	if s.Sysctls == nil {
		s.Sysctls = map[string]string{}
	}
	if s.MACs == nil {
		s.MACs = map[string]string{}
	}
	if s.Moved == nil {
		s.Moved = map[string]movedDevice{}
	}
	return s, nil
}

// saveAddressProto saves the protocol of an address; 0 forgets it.
func (s *state) saveAddressProto(key string, proto uint8) error {
	was := s.Addresses
	if was[key] == proto {
		return nil
	}
	s.Addresses = map[string]uint8{}
	maps.Copy(s.Addresses, was)
	s.Addresses[key] = proto
	if proto == 0 {
		delete(s.Addresses, key)
	}
	err := s.save()
	if err != nil {
		s.Addresses = was
	}
	return err
}

// save replaces the file: a process that is killed leaves the old one or the new one.
func (s *state) save() error {
	s.Version = stateVersion
	data, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("state file: %w", err)
	}
	f, err := os.CreateTemp(filepath.Dir(s.path), filepath.Base(s.path)+".*")
	if err != nil {
		return fmt.Errorf("state file: %w", err)
	}
	_, err = f.Write(data)
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), s.path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return fmt.Errorf("state file: %w", err)
	}
	return nil
}
