package settings

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"towtank/agent/config"
)

// Setting describes one key of the agents' settings file. Table has all of them.
type Setting struct {
	Name string
	// Field returns the address of the setting's field in s. Its Go type must be that of Type.Kind.
	Field func(s *config.Settings) any
	Type  Type
	// Default is the agent's value if the file omits the key. It is nil if that is the zero value of the Go type.
	Default any
	// Example is a valid value other than the default, in YAML. A setting of the kind Bool needs none.
	Example string

	// Topic is the section of docs/reference/settings.md that lists the setting, with the Markdown text Description.
	Topic, Description string
	// DefaultText replaces Default in the manual, if the default needs words.
	DefaultText string

	// Option is a second name of the setting in scenarios. Only settings whose option was released under another name
	// have one.
	Option string
	// ScenarioDefault is the value in a scenario that omits the option. It is nil if that is Default.
	ScenarioDefault any

	Simulation Simulation
	// Assumption says what the tools assume because they do not simulate the setting, such as "nodes reach each other
	// at their InternalIPs". It is not used if Simulation is Simulated.
	Assumption string
}

// Simulation says where the tank honours a setting. The tools are try, trace, view and the other commands that copy a
// cluster into the tank, from a bundle, a ConfigMap or towtank serve.
type Simulation int

// The values of Simulation. The zero value is invalid, so that each setting needs a decision.
const (
	// Simulated settings are scenario options, and the tools copy them.
	Simulated Simulation = iota + 1
	// ScenariosOnly settings are scenario options. The tools report that they do not simulate them.
	ScenariosOnly
	// NotSimulated settings are refused by scenarios, and reported by the tools.
	NotSimulated
)

// Kind is the form of a setting's value.
type Kind int

// The values of Kind, each with the Go type that Setting.Value returns for it.
const (
	Bool          Kind = iota + 1 // bool
	Number                        // int
	Duration                      // time.Duration, of at least a second
	Choice                        // string
	Text                          // string
	Networks                      // []netip.Prefix
	ServicesOrIPs                 // []string, each a namespace/name or an IP address
)

// Type describes the values that a setting accepts.
type Type struct {
	Kind Kind
	// Min and Max are the limits of a Number.
	Min, Max int
	// CanBeOff is set if a Duration may be 0s.
	CanBeOff bool
	// Choices are the values of a Choice.
	Choices []string
	// Pattern matches the values of a Text, and Meaning describes them in error messages.
	Pattern *regexp.Regexp
	Meaning string
}

func number(low, high int) Type { return Type{Kind: Number, Min: low, Max: high} }

func choice(words ...string) Type { return Type{Kind: Choice, Choices: words} }

func text(meaning, pattern string) Type {
	return Type{Kind: Text, Meaning: meaning, Pattern: regexp.MustCompile(pattern)}
}

// Lookup returns the setting with the given name, or with that name as a scenario option. It returns nil if there is
// none.
func Lookup(name string) *Setting {
	for i := range Table {
		s := &Table[i]
		if s.Name == name || s.OptionName() == name {
			return s
		}
	}
	return nil
}

func names() []string {
	var list []string
	for _, s := range Table {
		list = append(list, s.Name)
	}
	return list
}

// OptionName returns the name under which our programs write the setting into a scenario. Every release that has the
// option reads that name.
func (s *Setting) OptionName() string {
	if s.Option != "" {
		return s.Option
	}
	return s.Name
}

// CanonicalOption returns the OptionName of the setting that a scenario calls key. Other keys are returned unchanged.
func CanonicalOption(key string) string {
	if s := Lookup(key); s != nil {
		return s.OptionName()
	}
	return key
}

// AgentDefault returns the value that the agent uses if the settings file omits the key.
func (s *Setting) AgentDefault() any {
	if s.Default != nil {
		return s.Default
	}
	return s.Type.zero()
}

// TankDefault returns the value that simulated agents use if a scenario omits the option.
func (s *Setting) TankDefault() any {
	if s.ScenarioDefault != nil {
		return s.ScenarioDefault
	}
	return s.AgentDefault()
}

func (t *Type) zero() any {
	switch t.Kind {
	case Bool:
		return false
	case Number:
		return 0
	case Duration:
		return time.Duration(0)
	case Networks:
		return []netip.Prefix(nil)
	case ServicesOrIPs:
		return []string(nil)
	}
	return ""
}

// isUnset reports whether a value stands for an omitted setting. That is the case for a zero value that the setting
// does not accept. A list stays as it is, because an empty serviceCIDRs means something else than an omitted one.
func (t *Type) isUnset(value any) bool {
	switch t.Kind {
	case Bool, Networks, ServicesOrIPs:
		return false
	case Number:
		return value == 0 && t.Min > 0
	}
	return value == t.zero() && !t.CanBeOff
}

// Check returns an error that says what is allowed, if a value of the kind Number, Choice or Text is invalid.
func (t *Type) Check(value any) error {
	number, _ := value.(int)
	word, _ := value.(string)
	switch {
	case t.Kind == Number && (number < t.Min || number > t.Max):
		return fmt.Errorf("allowed are %d to %d", t.Min, t.Max)
	case t.Kind == Choice && !slices.Contains(t.Choices, word):
		return fmt.Errorf("allowed are %s", strings.Join(t.Choices, ", "))
	case t.Kind == Text && !t.Pattern.MatchString(word):
		return fmt.Errorf("allowed is %s", t.Meaning)
	}
	return nil
}

// Format returns a setting's value in the syntax of a scenario option. An empty list gives "".
func Format(value any) string {
	switch value := value.(type) {
	case []string:
		return strings.Join(value, ",")
	case []netip.Prefix:
		var words []string
		for _, network := range value {
			if network.IsValid() && !network.Addr().Is4In6() { // the others match no packet
				words = append(words, network.Masked().String())
			}
		}
		return strings.Join(words, ",")
	}
	return fmt.Sprint(value)
}

// SameValue reports whether two values of a setting are the same.
func SameValue(a, b any) bool { return Format(a) == Format(b) }
