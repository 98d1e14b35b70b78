package settings

import (
	"cmp"
	"reflect"
	"strings"
	"time"
)

// Several released structs have fields for settings: File, config.Config, and the Options of the scenario language,
// the simulator and the reference model. This file calls them carriers, and copies settings between them.
//
// A field of a carrier belongs to the setting or scenario option that has its name, ignoring case. A bool with the
// prefix No, such as NoFailback, has the opposite of the setting's value. The tag `setting:"NAME"` replaces the name of
// a field. Settings of version 0.7 and later are fields of config.SharedSettings, which every carrier embeds.

// Field is the field of a carrier that holds a setting.
type Field struct {
	// Negated is set for a bool that has the opposite of the setting's value.
	Negated bool

	setting *Setting
	value   reflect.Value
}

// Fields returns the fields of a carrier, by the name of their setting. The argument must be a pointer to a struct.
func Fields(carrier any) map[string]Field {
	value := reflect.ValueOf(carrier).Elem()
	byName := map[string]reflect.Value{}
	for _, f := range reflect.VisibleFields(value.Type()) {
		if f.IsExported() && !f.Anonymous {
			name := cmp.Or(f.Tag.Get("setting"), f.Name)
			byName[strings.ToLower(name)] = value.FieldByIndex(f.Index)
		}
	}
	fields := map[string]Field{}
	for i := range Table {
		s := &Table[i]
		name := strings.ToLower(s.Name)
		if v, found := byName[name]; found {
			fields[s.Name] = Field{setting: s, value: v}
		} else if v, found := byName[strings.ToLower(s.OptionName())]; found {
			fields[s.Name] = Field{setting: s, value: v}
		} else if v, found := byName["no"+name]; found {
			fields[s.Name] = Field{setting: s, value: v, Negated: true}
		}
	}
	return fields
}

// Pointer returns the address of the field.
func (f Field) Pointer() any { return f.value.Addr().Interface() }

// get returns the field's value in the Go type of the setting's Kind. An invalid duration in a File gives 0.
func (f Field) get() any {
	v := f.value
	if v.Kind() == reflect.Pointer {
		if v.IsNil() {
			return f.setting.AgentDefault()
		}
		v = v.Elem()
	}
	switch {
	case f.Negated:
		return !v.Bool()
	case v.Kind() != reflect.String:
		return v.Interface()
	case f.setting.Type.CanBeOff && v.String() == "":
		return f.setting.AgentDefault()
	case f.setting.Type.Kind == Duration:
		duration, _ := time.ParseDuration(v.String()) // File.Validate reports the error
		return duration
	}
	return v.String()
}

// set is the reverse of get.
func (f Field) set(value any) {
	v := f.value
	if v.Kind() == reflect.Pointer {
		v.Set(reflect.New(v.Type().Elem()))
		v = v.Elem()
	}
	duration, isDuration := value.(time.Duration)
	switch {
	case f.Negated:
		v.SetBool(value == false)
	case !isDuration || v.Kind() != reflect.String:
		v.Set(reflect.ValueOf(value).Convert(v.Type()))
	case duration == 0 && !f.setting.Type.CanBeOff:
		v.SetZero()
	default:
		v.SetString(duration.String())
	}
}

// Copy copies each setting that both carriers have. Both arguments must be pointers to structs.
func Copy(to, from any) {
	targets := Fields(to)
	sources := Fields(from)
	for _, s := range Table {
		target, hasTarget := targets[s.Name]
		source, hasSource := sources[s.Name]
		if hasTarget && hasSource {
			target.set(source.get())
		}
	}
}

// Of returns the settings of a carrier. Those for which it has no field keep their defaults.
func Of(carrier any) *Settings {
	s := Defaults[Mode]()
	Copy(s, carrier)
	return s
}

// Value returns the value that the settings file gives the setting, or else the agent's default.
func (s *Setting) Value(file *Settings) any {
	value := Fields(file)[s.Name].get()
	if s.Type.isUnset(value) {
		return s.AgentDefault()
	}
	return value
}

// Changes returns the settings that differ from the agent's defaults, by name. In JSON, the result is a settings file.
// The JSON of a File is not, because it omits a bool that is off.
func Changes(file *Settings) map[string]any {
	changes := map[string]any{}
	fields := Fields(file)
	for _, s := range Table {
		if !SameValue(s.Value(file), s.AgentDefault()) {
			changes[s.Name] = fields[s.Name].value.Interface()
		}
	}
	return changes
}

// TankDefaults returns the settings of the agents in a scenario without options.
func TankDefaults() *Settings {
	file := &Settings{}
	fields := Fields(file)
	for _, s := range Table {
		fields[s.Name].set(s.TankDefault())
	}
	return file
}
