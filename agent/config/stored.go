package config

import "encoding/json"

// storedConfig is a Config in the form in which support bundles store it.
type storedConfig struct {
	*configFields
	NoFailback bool `json:"NoFailback,omitempty"`
}

// configFields has the fields of Config without its methods, which the JSON codec would otherwise call again.
type configFields Config

// MarshalJSON implements json.Marshaler.
func (c Config) MarshalJSON() ([]byte, error) {
	return json.Marshal(storedConfig{configFields: (*configFields)(&c), NoFailback: !c.Failback})
}

// UnmarshalJSON implements json.Unmarshaler.
func (c *Config) UnmarshalJSON(data []byte) error {
	stored := storedConfig{configFields: (*configFields)(c)}
	err := json.Unmarshal(data, &stored)
	c.Failback = !stored.NoFailback
	return err
}
