package daemon

import (
	"fmt"
	"os"

	"towtank/internal/plugin/settings"
)

// Settings is the configuration file, the same for all nodes. What is left out has the default of
// config.Config.
type Settings settings.File[Mode]

// Mode is a setting of which one value is off.
type Mode string

// UnmarshalJSON reads a text, or false, which is how YAML reads off without quotes.
func (m *Mode) UnmarshalJSON(data []byte) error { return (*settings.Mode)(m).UnmarshalJSON(data) }

func (s *Settings) file() *settings.File[Mode] { return (*settings.File[Mode])(s) }

// ReadSettings reads the file; a field that it does not know is an error. "" is an empty file.
func ReadSettings(path string) (*Settings, error) {
	if path == "" {
		return &Settings{}, nil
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
