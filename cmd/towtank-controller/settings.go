package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"towtank/agent/config/settings"
)

// defaultSettings is the path at which the manifests mount the agents' settings.
const defaultSettings = "/etc/towtank/settings.yaml"

// readSettings reads the agents' settings file at path. An empty path stands for defaultSettings, which need not exist.
// Invalid settings are ignored, so that a mistake in them does not stop the allocation of addresses.
func readSettings(path string) (*settings.File, error) {
	data, err := os.ReadFile(cmp.Or(path, defaultSettings))
	if err != nil && (path != "" || !errors.Is(err, fs.ErrNotExist)) {
		return nil, fmt.Errorf("settings: %w", err)
	}
	file, _ := settings.ParseLenient(data)
	return file, nil
}
