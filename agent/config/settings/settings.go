// Package settings describes each of the agents' settings in one [Table], and reads the settings file into a
// config.Settings. Start with [Parse].
package settings

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/lib/spelling"
)

// File is the content of the agents' settings file, which is the same for all nodes.
type File struct {
	config.Settings

	// RetiredNotes has the RetiredNote of each retired setting in the file that asks for another behaviour.
	RetiredNotes []string
}

// Read parses the settings file at path. An empty path gives the defaults.
func Read(path string) (*File, error) {
	if path == "" {
		return &File{Settings: Defaults()}, nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("settings: %w", err)
	}
	file, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("settings: %s: %w", path, err)
	}
	return file, nil
}

// Parse decodes the YAML of a settings file. A key that is omitted or has no value gets its default. An unknown key is
// an error, unless it is retired. The case of a key does not matter. Validate checks the values.
func Parse(data []byte) (*File, error) {
	text, err := yaml.YAMLToJSONStrict(data)
	if err != nil {
		return nil, err
	}
	var values map[string]json.RawMessage
	if err := json.Unmarshal(text, &values); err != nil {
		return nil, fmt.Errorf("found %.80s, want one setting on each line, for example mtu: 1400", text)
	}
	file := &File{Settings: Defaults(), RetiredNotes: removeRetired(values)}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		i := slices.IndexFunc(Table, func(s Setting) bool { return strings.EqualFold(s.Name, key) })
		if i < 0 {
			return nil, fmt.Errorf("unknown setting %q%s", key, spelling.Hint(key, names()))
		}
		if err := Table[i].decode(values[key], &file.Settings); err != nil {
			return nil, err
		}
	}
	FillDefaults(&file.Settings)
	return file, nil
}

// decode stores the JSON value of the setting in values.
func (s *Setting) decode(value json.RawMessage, values *config.Settings) error {
	if string(value) == "false" && slices.Contains(s.Type.Choices, "off") {
		s.set(values, "off") // YAML reads an unquoted off as false
		return nil
	}
	field := s.Field(values)
	var duration string
	if s.Type.Kind == Duration {
		field = &duration
	}
	if err := yaml.Unmarshal(value, field); err != nil {
		example := s.Example
		if s.Type.Kind == Bool {
			example = Format(s.AgentDefault())
		}
		const format = "setting %s: found %s, want %s, for example %[1]s: %[4]s"
		return fmt.Errorf(format, s.Name, value, s.Type.Kind.describe(), example)
	}
	if duration == "" {
		return nil
	}
	parsed, err := s.parseDuration(duration)
	s.set(values, parsed)
	return err
}

// parseDuration parses the text of a setting of the kind Duration.
func (s *Setting) parseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err == nil && (d >= time.Second || (d == 0 && s.Type.CanBeOff)) {
		return d, nil
	}
	want := "a duration of 1s or more"
	if s.Type.CanBeOff {
		want = "0s, or " + want
	}
	return 0, fmt.Errorf("setting %s %q: want %s, for example %[1]s: %[4]s", s.Name, text, want, s.Example)
}

// describe names the kind in the terms of the YAML file.
func (k Kind) describe() string {
	switch k {
	case Networks:
		return "a list of CIDRs"
	case ServicesOrIPs:
		return "a list of strings"
	case Bool:
		return "true or false"
	case Number:
		return "a whole number"
	}
	return "a string"
}

// Validate returns an error for the first invalid setting.
func (f *File) Validate() error {
	c := config.Config{Settings: f.Settings}
	c.Defaults()
	if err := c.ValidateSettings(); err != nil {
		return err
	}
	for _, s := range Table {
		value := s.Value(&f.Settings)
		if s.Type.isUnset(value) {
			continue
		}
		if err := s.Type.Check(value); err != nil {
			return fmt.Errorf("settings: %s %#v: %w", s.Name, value, err)
		}
	}
	return nil
}
