package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"sigs.k8s.io/yaml"

	"towtank/internal/agent/settings"
)

// defaultSettings is the path at which the manifests mount the agents' settings.
const defaultSettings = "/etc/towtank/settings.yaml"

// controllerSettings holds the settings from the agents' ConfigMap that the controller uses.
type controllerSettings struct {
	ReleaseOutOfService bool `json:"releaseOutOfService"`
	// StrictEgress only affects a report, so a value of the wrong type is no error.
	StrictEgress any `json:"strictEgress"`
}

// readSettings reads the settings file at path. An empty path stands for defaultSettings, which need not exist. The
// other settings are ignored, so that a mistake in them does not stop the allocation of addresses.
func readSettings(path string) (s controllerSettings, err error) {
	file := cmp.Or(path, defaultSettings)
	data, err := os.ReadFile(file)
	if path == "" && errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err != nil {
		return s, fmt.Errorf("settings: %w", err)
	}
	settings.Preset(data, &s)
	if err := yaml.Unmarshal(data, &s); err != nil {
		return s, fmt.Errorf("settings: %s: %w", file, err)
	}
	return s, nil
}
