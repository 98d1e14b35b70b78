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

// state is the content of the file Config.StateFile. It records facts about Towtank's changes that the kernel cannot
// store, such as the original values of sysctls. An entry is saved before the kernel is changed. So a crash can leave
// an entry for a change that was not made, but never an unrecorded change.
type state struct {
	path string
	// Version is the version of the file format; see stateVersion.
	Version int `json:"version"`
	// Sysctls maps the name of each sysctl that Towtank manages to its original value.
	Sysctls map[string]string `json:"sysctls"`
	// MACs maps a link's name to the MAC address that Towtank set on it.
	MACs map[string]string `json:"macs"`
	// Moved holds the devices that were moved into containers, by the name of the node's link to the container.
	Moved map[string]movedDevice `json:"moved,omitempty"`
	// Raised lists the uplinks that were down until Towtank brought them up.
	Raised []string `json:"raised,omitempty"`
	// Addresses maps the key of an address that Towtank added to its IFA_PROTO value, in case the kernel does not store
	// that value.
	Addresses map[string]uint8 `json:"addresses,omitempty"`
}

// stateVersion is the format version that is written to the state file. New versions only add keys, and an agent can
// safely ignore keys that it does not know. So a file of any version can be opened, as can a file without a version.
const stateVersion = 2

// movedDevice records a device that was moved from the node into a container.
type movedDevice struct {
	Device string `json:"device"` // the original name on the node
	Netns  string `json:"netns"`
	Name   string `json:"name"` // the name in the container
	MTU    int    `json:"mtu"`  // the original MTU on the node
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
		return nil, fmt.Errorf("state file %s: %w; you can remove the file, but the original sysctl values will then "+
			"not be restored",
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

// saveAddressProto records in the state file who created an address, for kernels that do not store IFA_PROTO. The
// parameter key is the name in the address's datapath.Key, and proto is the IFA_PROTO value. A proto of 0 removes the
// record. If the file cannot be saved, the state in memory is left unchanged.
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

// save replaces the state file atomically, so that a killed process leaves either the old or the new content.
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
