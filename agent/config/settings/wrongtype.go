package settings

import (
	"encoding/json"
	"fmt"

	"sigs.k8s.io/yaml"
)

// findWrongType returns an error with an example for the first setting in the YAML data that has a value of the wrong
// type. It returns nil if there is none, or if data is not YAML. It decodes each setting separately, because the
// decoder's errors do not always name the field.
func findWrongType(data []byte) error {
	file, err := yaml.YAMLToJSON(data)
	if err != nil {
		return nil
	}
	var values map[string]json.RawMessage
	if err := json.Unmarshal(file, &values); err != nil {
		return fmt.Errorf("found %.80s, want one setting on each line, for example mtu: 1400", file)
	}
	for _, s := range Table {
		value, isSet := values[s.Name]
		if !isSet {
			continue
		}
		if err := yaml.Unmarshal(fmt.Appendf(nil, "%s: %s", s.Name, value), &File[string]{}); err != nil {
			example := s.Example
			if s.Type.Kind == Bool {
				example = Format(s.AgentDefault())
			}
			const format = "setting %s: found %s, want %s, for example %[1]s: %[4]s"
			return fmt.Errorf(format, s.Name, value, s.Type.Kind.describe(), example)
		}
	}
	return nil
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
