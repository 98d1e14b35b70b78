// Package cli runs ovs-ofctl and ovs-vsctl command lines against a simulated switch, as a user would on a node. A
// command or option that is not modelled fails with an error that names the command or option. The entry point is
// Bridge.Exec.
package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
	datahost "towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/sim/ovs"
)

// Tools lists the programs that Exec supports.
var Tools = []string{"ovs-vsctl", "ovs-ofctl"}

// Bridge is the simulated OVS bridge that ovs-ofctl and ovs-vsctl commands read and change.
type Bridge struct {
	Name string
	Switch
}

// Switch is the subset of the methods of ovs.Switch that the simulated ovs-ofctl and ovs-vsctl commands use.
type Switch interface {
	Ports() []*ovs.PortState
	PortByName(name string) *ovs.PortState
	ApplyPorts(ops []datapath.Op) []datapath.OpResult
	// Flows returns all flows, including learned flows.
	Flows() []*openflow.Flow
	// DumpAll returns everything on the switch, without learned flows.
	DumpAll() []datapath.Object
	ApplyBundle(ops []datapath.Op) []datapath.OpResult
}

// Exec runs a command line and returns its output. The first word of command must be in Tools.
func (b Bridge) Exec(command string) (string, error) {
	words, err := datahost.SplitWords(command)
	if err != nil {
		return "", err
	}
	if words[0] == "ovs-vsctl" {
		return b.vsctl(words[1:])
	}
	return b.ofctl(words[1:])
}

// openFlowVersions lists the accepted values of -O. The version has no effect in the model.
var openFlowVersions = []string{"OpenFlow10", "OpenFlow11", "OpenFlow12", "OpenFlow13", "OpenFlow14", "OpenFlow15"}

// ofctlOptions separates the options of an ovs-ofctl command from its arguments.
func ofctlOptions(words []string) (args []string, strict bool, err error) {
	for len(words) > 0 {
		w := words[0]
		words = words[1:]
		version, isVersion := strings.CutPrefix(w, "-O")
		if !isVersion {
			version, isVersion = strings.CutPrefix(w, "--protocols=")
		} else if version == "" && len(words) > 0 {
			version = words[0]
			words = words[1:]
		}
		switch {
		case isVersion:
			for v := range strings.SplitSeq(version, ",") {
				if !slices.Contains(openFlowVersions, v) {
					return nil, false, fmt.Errorf("ovs-ofctl: Unknown OpenFlow version: %q", v)
				}
			}
		case w == "--strict":
			strict = true
		// the model never prints statistics or port names
		case w == "--no-stats", w == "--stats", w == "--no-names", w == "--names":
		case strings.HasPrefix(w, "-"):
			return nil, false, fmt.Errorf("ovs-ofctl: option %s is not modelled", w)
		default:
			args = append(args, w)
		}
	}
	return args, strict, nil
}

func (b Bridge) ofctl(words []string) (string, error) {
	args, strict, err := ofctlOptions(words)
	switch {
	case err != nil:
		return "", err
	case len(args) == 0:
		return "", fmt.Errorf("ovs-ofctl: no command")
	case len(args) < 2 || args[1] != b.Name:
		return "", fmt.Errorf("ovs-ofctl %s: want the bridge %s", args[0], b.Name)
	case len(args) > 3:
		return "", fmt.Errorf("ovs-ofctl: '%s' command takes at most 2 arguments", args[0])
	}
	rest := strings.Join(args[2:], "")
	switch args[0] {
	case "dump-flows":
		flows, err := b.selectFlows(rest, false)
		var out strings.Builder
		for _, f := range flows {
			out.WriteString(f.String() + "\n")
		}
		return out.String(), err
	case "dump-groups":
		only, err := parseID(args[0], rest, "group_id=")
		return b.formatObjects(func(o datapath.Object) bool {
			g, ok := o.(*openflow.Group)
			return ok && (only == nil || *only == g.ID())
		}), err
	case "dump-meters":
		only, err := parseID(args[0], rest, "meter=")
		return b.formatObjects(func(o datapath.Object) bool {
			m, ok := o.(*openflow.Meter)
			return ok && (only == nil || *only == m.ID)
		}), err
	case "add-flow":
		f, err := openflow.ParseFlow(rest)
		if err != nil {
			return "", err
		}
		return "", firstError(b.ApplyBundle([]datapath.Op{{New: f}}))
	case "del-flows":
		flows, err := b.selectFlows(rest, strict)
		if err != nil {
			return "", err
		}
		var ops []datapath.Op
		for _, f := range flows {
			ops = append(ops, datapath.Op{Old: f})
		}
		return "", firstError(b.ApplyBundle(ops))
	case "add-group":
		g, err := openflow.ParseGroup(rest)
		if err != nil {
			return "", err
		}
		return "", firstError(b.ApplyBundle([]datapath.Op{{New: g}}))
	case "del-groups":
		only, err := parseID(args[0], rest, "group_id=")
		if err != nil {
			return "", err
		}
		var ops []datapath.Op
		for _, o := range b.DumpAll() {
			if g, ok := o.(*openflow.Group); ok && (only == nil || *only == g.ID()) {
				ops = append(ops, datapath.Op{Old: g})
			}
		}
		return "", firstError(b.ApplyBundle(ops))
	}
	return "", fmt.Errorf("ovs-ofctl %s is not modelled; there are dump-flows, dump-groups, dump-meters, add-flow, "+
		"del-flows, add-group, del-groups", args[0])
}

// parseID parses a group or meter ID from the given text. The text may start with the given prefix, such as
// "group_id=". For empty text, the result is nil, which stands for all IDs. The command name is only used in the error
// message.
func parseID(command, text, prefix string) (*uint32, error) {
	if text == "" {
		return nil, nil
	}
	number, err := strconv.ParseUint(strings.TrimPrefix(text, prefix), 10, 32)
	if err != nil {
		return nil, fmt.Errorf("ovs-ofctl %s: found %q, allowed: %sN", command, text, prefix)
	}
	id := uint32(number)
	return &id, nil
}

// formatObjects returns the text of the switch's objects, such as groups or meters, one per line. It lists only the
// objects for which the function include returns true.
func (b Bridge) formatObjects(include func(datapath.Object) bool) string {
	var out strings.Builder
	for _, o := range b.DumpAll() {
		if include(o) {
			out.WriteString(o.String() + "\n")
		}
	}
	return out.String()
}

// flowFilter selects the flows that del-flows deletes or dump-flows prints.
type flowFilter struct {
	table              int // -1: any
	cookie, cookieMask uint64
	strict             bool
	priority           uint16 // only if strict
	match              openflow.Match
}

// parseFlowFilter parses the flow argument of del-flows or dump-flows. As in ovs-ofctl, a priority requires --strict,
// and a cookie requires a mask.
func parseFlowFilter(text string, strict bool) (*flowFilter, error) {
	s := &flowFilter{table: -1, strict: strict}
	var rest []string
	for _, item := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' }) {
		name, value, _ := strings.Cut(item, "=")
		switch name {
		case "table":
			t, err := strconv.ParseUint(value, 0, 8)
			if err != nil {
				return nil, fmt.Errorf("ovs-ofctl: table: found %q, allowed: 0 to 255", value)
			}
			s.table = int(t)
		case "cookie":
			cookie, mask, ok := strings.Cut(value, "/")
			if !ok {
				return nil, fmt.Errorf("ovs-ofctl: cannot set cookie: write cookie=%s/-1", value)
			}
			c, err := strconv.ParseUint(cookie, 0, 64)
			if err != nil {
				return nil, fmt.Errorf("ovs-ofctl: cookie: found %q, allowed: a number of 64 bits", cookie)
			}
			s.cookieMask = ^uint64(0)
			if mask != "-1" {
				if s.cookieMask, err = strconv.ParseUint(mask, 0, 64); err != nil {
					return nil, fmt.Errorf("ovs-ofctl: cookie: found mask %q, allowed: a number of 64 bits, or -1",
						mask)
				}
			}
			s.cookie = c & s.cookieMask
		case "actions", "idle_timeout", "hard_timeout", "duration", "n_packets", "n_bytes", "idle_age", "hard_age":
			return nil, fmt.Errorf("ovs-ofctl: unknown keyword %s", name)
		case "priority":
			if !strict {
				return nil, fmt.Errorf("ovs-ofctl: unknown keyword priority: it needs --strict")
			}
			rest = append(rest, item)
		default:
			rest = append(rest, item)
		}
	}
	f, err := openflow.ParseFlow(strings.Join(append(rest, "actions=drop"), ","))
	if err != nil {
		return nil, err
	}
	s.priority, s.match = f.Priority(), f.Match()
	return s, nil
}

// matches reports whether the filter selects f. With --strict, f must have exactly the filter's priority and match.
// Otherwise, f's match must be at least as specific as the filter's.
func (s *flowFilter) matches(f *openflow.Flow) bool {
	if (s.table >= 0 && int(f.Table()) != s.table) || f.Cookie()&s.cookieMask != s.cookie {
		return false
	}
	if s.strict {
		return f.Priority() == s.priority && slices.Equal(f.Match().Fields(), s.match.Fields())
	}
	for _, want := range s.match.Fields() {
		if got := f.Match().Get(want.Field); got.Mask.And(want.Mask) != want.Mask ||
			got.Value.And(want.Mask) != want.Value {
			return false
		}
	}
	return true
}

// selectFlows returns the flows that match a flow argument of ovs-ofctl, such as "table=0,ip". Learned flows are
// included. The parameter strict stands for the --strict option.
func (b Bridge) selectFlows(text string, strict bool) ([]*openflow.Flow, error) {
	s, err := parseFlowFilter(text, strict)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(b.Flows(), func(f *openflow.Flow) bool { return !s.matches(f) }), nil
}

// firstError returns the error of the first result whose outcome is not Done, or nil.
func firstError(results []datapath.OpResult) error {
	for _, r := range results {
		if r.Outcome != datapath.Done {
			return r.Err
		}
	}
	return nil
}
