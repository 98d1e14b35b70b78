package settings

import (
	"net/netip"
	"time"

	"towtank/agent/config"
)

// Value returns the setting's value in values. If that stands for an omitted setting, it returns the agent's default.
func (s *Setting) Value(values *config.Settings) any {
	var value any
	switch field := s.Field(values).(type) {
	case *bool:
		value = *field
	case *int:
		value = *field
	case *time.Duration:
		value = *field
	case *string:
		value = *field
	case *[]netip.Prefix:
		value = *field
	case *[]string:
		value = *field
	}
	if s.Type.isUnset(value) {
		return s.AgentDefault()
	}
	return value
}

// set stores a value, which has the Go type of the setting's Kind, in values.
func (s *Setting) set(values *config.Settings, value any) {
	switch field := s.Field(values).(type) {
	case *bool:
		*field = value.(bool)
	case *int:
		*field = value.(int)
	case *time.Duration:
		*field = value.(time.Duration)
	case *string:
		*field = value.(string)
	case *[]netip.Prefix:
		*field = value.([]netip.Prefix)
	case *[]string:
		*field = value.([]string)
	}
}

// Defaults returns the settings of an empty file.
func Defaults() (values config.Settings) {
	for _, s := range Table {
		s.set(&values, s.AgentDefault())
	}
	return values
}

// TankDefaults returns the settings of the agents in a scenario without options.
func TankDefaults() (values config.Settings) {
	for _, s := range Table {
		s.set(&values, s.TankDefault())
	}
	values.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd00:96::/112")}
	return values
}

// FillDefaults replaces each value that stands for an omitted setting, such as an empty trafficMode, by its default.
func FillDefaults(values *config.Settings) {
	for _, s := range Table {
		s.set(values, s.Value(values))
	}
}

// Changes returns the settings that differ from the agent's defaults, by name. In JSON, the result is a settings file.
func Changes(values *config.Settings) map[string]any {
	changes := map[string]any{}
	for _, s := range Table {
		value := s.Value(values)
		if SameValue(value, s.AgentDefault()) {
			continue
		}
		if s.Type.Kind == Duration {
			value = Format(value)
		}
		changes[s.Name] = value
	}
	return changes
}
