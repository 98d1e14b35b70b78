package settings

import (
	"encoding/json"

	"sigs.k8s.io/yaml"

	"towtank/internal/plugin/defaults"
)

// Preset fills a struct with the defaults that a file selects. The caller then reads the file into the same struct, so
// the file's own settings win. That also reports what is wrong with the file.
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
