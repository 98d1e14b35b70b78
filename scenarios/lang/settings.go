package lang

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	agentsettings "towtank/agent/config/settings"
)

// settingParts returns a part for each of the agents' settings, and one more for a setting's second name. The parts of
// retired settings accept any value, and store nothing.
func (o *Options) settingParts() []part {
	var parts []part
	for i := range agentsettings.Table {
		s := &agentsettings.Table[i]
		if s.Simulation == agentsettings.NotSimulated {
			parts = append(parts, unsimulatedSetting(s.Name))
			continue
		}
		p := settingPart(s, s.Field(&o.Settings))
		parts = append(parts, p)
		if s.Option != "" {
			p.name = s.Option
			parts = append(parts, p)
		}
	}
	for _, name := range agentsettings.RetiredNames() {
		p := word(name, "VALUE", new(string), notEmpty)
		p.unsupported = true // keeps the name out of usage texts
		parts = append(parts, p)
	}
	return parts
}

// settingPart returns the part that reads and writes the setting s at the address value.
func settingPart(s *agentsettings.Setting, value any) part {
	switch v := value.(type) {
	case *bool:
		return boolChoice(s.Name, v, true, "true", "false")
	case *int:
		return number(s.Name, v, s.Type.Min, s.Type.Max)
	case *time.Duration:
		if s.Type.CanBeOff {
			return field(s.Name, s.Example, v, parseDurationOrOff, formatDuration)
		}
		return duration(s.Name, s.Example, v, time.Second)
	case *[]string:
		return servicesOrIPs(s.Name, "NS/NAME|IP,…", v)
	case *[]netip.Prefix:
		if s.Name == "serviceCIDRs" {
			return listField(s.Name, "CIDR[,CIDR]", ",", v, parseServiceCIDRs)
		}
		return networks(s.Name, "CIDR,…", v)
	case *string:
		if s.Name == "transportInterface" { // simulated nodes have no other card that can carry Pod traffic
			return choice(s.Name, v, "eth0")
		}
		if s.Type.Kind == agentsettings.Choice {
			return choice(s.Name, v, s.Type.Choices...)
		}
		return word(s.Name, "NAME", v, func(w string) error {
			if err := s.Type.Check(w); err != nil {
				return fmt.Errorf("found %q, %w", w, err)
			}
			return notEmpty(w)
		})
	}
	panic("the setting " + s.Name + " has a field of an unknown type")
}

// unsimulatedSetting returns a part that refuses every value of a setting which the tank does not simulate.
func unsimulatedSetting(name string) part {
	return part{
		name: name, ops: "=", unsupported: true,
		read: func(_, _ string) error { return errors.New("this setting of the agent is not simulated") },
		text: func() string { return "" },
	}
}

func networks(name, value string, v *[]netip.Prefix) part {
	return listField(name, value, ",", v, func(w string) ([]netip.Prefix, error) { return splitList(w, parsePrefix) })
}

// parseServiceCIDRs parses one network, or one of each family. The option also configures the simulated API server,
// which has no more.
func parseServiceCIDRs(w string) ([]netip.Prefix, error) {
	cidrs, err := splitList(w, parsePrefix)
	sameFamily := len(cidrs) == 2 && cidrs[0].Addr().Is4() == cidrs[1].Addr().Is4()
	if err == nil && (len(cidrs) > 2 || sameFamily) {
		err = fmt.Errorf("found %q, allowed: one network, or one of each family", w)
	}
	return cidrs, err
}

// parseDurationOrOff parses a duration of at least a second, or 0s.
func parseDurationOrOff(w string) (time.Duration, error) {
	d, err := parseDuration(w, 0)
	if err == nil && d != 0 && d < time.Second {
		return 0, fmt.Errorf("found %q, allowed: 0s, or 1s and more", w)
	}
	return d, err
}

// servicesOrIPs describes how an option with a comma-separated list of Services (NS/NAME) and IP addresses is parsed
// into *v and printed.
func servicesOrIPs(name, value string, v *[]string) part {
	return part{
		name: name, value: value, ops: "=",
		read: func(_, w string) (err error) {
			*v, err = splitList(w, func(s string) (string, error) {
				if ip, err := netip.ParseAddr(s); err == nil {
					return ip.String(), nil
				}
				_, _, err := parseNamespaced(s)
				return s, err
			})
			return err
		},
		text: func() string { return strings.Join(*v, ",") },
	}
}

// RetiredNotes returns a note if the step is retired, or for each retired setting in it that asks for another behaviour
// than the present one.
func RetiredNotes(step Step) []string {
	var list []Setting
	switch s := step.(type) {
	case Option:
		list = s.Settings
	case Protocol:
		return []string{"protocol is retired, so the agent only restarts: all agents use one gossip protocol"}
	case NodeSetting:
		list = []Setting{{Key: s.Name, Value: strconv.FormatBool(s.State == "on")}}
	}
	var notes []string
	for _, setting := range list {
		if note := agentsettings.RetiredNote(setting.Key, setting.Value); note != "" {
			notes = append(notes, note)
		}
	}
	return notes
}

// IsDeclaration reports whether the step does nothing when it runs. Such a step configures the whole run, or switches a
// retired setting.
func IsDeclaration(step Step) bool {
	switch s := step.(type) {
	case BackendList, Option:
		return true
	case NodeSetting:
		return agentsettings.IsRetired(s.Name)
	}
	return false
}
