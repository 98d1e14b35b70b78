package settings

import (
	"encoding/json"

	"sigs.k8s.io/yaml"

	"towtank/internal/agent/defaults"
)

// Preset applies the recommended settings that a configuration file selects with its key "defaults". The parameter data
// is the file's YAML, and target points to the settings struct to fill.
//
// The caller must then decode the file into the same struct, so that explicit settings win. Preset ignores errors,
// because that second decoding reports them.
func Preset(data []byte, target any) {
	var file struct {
		Defaults string `json:"defaults"`
	}
	_ = yaml.Unmarshal(data, &file)
	values := map[string]any{}
	for _, s := range defaults.Of(file.Defaults) {
		values[s.Name] = s.Value
	}
	text, _ := json.Marshal(values)
	_ = json.Unmarshal(text, target)
}
