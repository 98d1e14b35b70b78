package settings

import (
	"encoding/json"

	"sigs.k8s.io/yaml"

	"towtank/internal/agent/defaults"
)

// Preset fills the struct that into points to with the recommended settings that the key defaults in the YAML file data
// selects. The caller then decodes data into the same struct, so that explicit settings win. Preset ignores errors,
// because that second decoding reports them.
func Preset(data []byte, into any) {
	var file struct {
		Defaults string `json:"defaults"`
	}
	_ = yaml.Unmarshal(data, &file)
	values := map[string]bool{}
	for _, s := range defaults.Of(file.Defaults) {
		values[s.Name] = s.On
	}
	text, _ := json.Marshal(values)
	_ = json.Unmarshal(text, into)
}
