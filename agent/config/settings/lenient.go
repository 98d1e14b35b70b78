package settings

import (
	"encoding/json"
	"maps"
	"slices"

	"sigs.k8s.io/yaml"
)

// ParseLenient reads what it can of a settings file that may be invalid, or may be written for a later release. The
// result is valid. ParseLenient also returns the keys that it ignored because they are unknown or have invalid values.
func ParseLenient(data []byte) (file *File, ignored []string) {
	var pending map[string]json.RawMessage
	_ = yaml.Unmarshal(data, &pending) // a file that is no YAML has no settings
	accepted := map[string]json.RawMessage{}
	file = &File{Settings: Defaults()}
	// A setting may be valid only together with another one, so repeat until no more are accepted.
	for progress := true; progress; {
		progress = false
		for _, name := range slices.Sorted(maps.Keys(pending)) {
			accepted[name] = pending[name]
			text, _ := json.Marshal(accepted) // the values came from JSON
			candidate, err := Parse(text)
			if err != nil || candidate.Validate() != nil {
				delete(accepted, name)
				continue
			}
			file = candidate
			delete(pending, name)
			progress = true
		}
	}
	return file, slices.Sorted(maps.Keys(pending))
}
