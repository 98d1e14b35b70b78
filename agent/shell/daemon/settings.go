package daemon

import (
	"fmt"
	"os"

	"towtank/agent/config/settings"
)

// Settings is the content of the agent's configuration file, which is the same on all nodes. Create it with
// ReadSettings.
type Settings settings.File[Mode]

// Mode is a string setting that can have the value "off".
type Mode string

// UnmarshalJSON accepts a string, or false, because YAML parses an unquoted off as false.
func (m *Mode) UnmarshalJSON(data []byte) error { return (*settings.Mode)(m).UnmarshalJSON(data) }

func (s *Settings) file() *settings.File[Mode] { return (*settings.File[Mode])(s) }

// ReadSettings parses the settings file at path. Unknown fields are an error. An empty path gives the defaults.
func ReadSettings(path string) (*Settings, error) {
	if path == "" {
		return (*Settings)(settings.Defaults[Mode]()), nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	s, err := settings.Parse[Mode](data)
	if err != nil {
		return nil, fmt.Errorf("settings: %s: %w", path, err)
	}
	return (*Settings)(s), nil
}
