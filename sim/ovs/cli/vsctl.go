package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

// vsctl runs an ovs-vsctl command line, which may contain several commands separated by "--". It writes the changes
// only if every command succeeds.
func (b Bridge) vsctl(words []string) (string, error) {
	t := &transaction{bridge: b, ports: map[string]*ovsdb.PortSpec{}}
	for len(words) > 0 {
		command := words
		if i := slices.Index(words, "--"); i >= 0 {
			command = words[:i]
			words = words[i+1:]
		} else {
			words = nil
		}
		if len(command) == 0 {
			continue
		}
		if err := t.do(command); err != nil {
			return "", fmt.Errorf("ovs-vsctl: %w", err)
		}
	}
	if !t.hasCommand {
		return "", fmt.Errorf("ovs-vsctl: no command")
	}
	return t.out.String(), t.commit()
}

// transaction collects the port changes and the output of one ovs-vsctl invocation.
type transaction struct {
	bridge     Bridge
	out        strings.Builder
	hasCommand bool
	order      []string                   // names of the changed ports, in command order
	ports      map[string]*ovsdb.PortSpec // the new state of each changed port; nil if it is deleted
}

// port returns the port with the given name, including the transaction's uncommitted changes. It returns nil if there
// is no such port, and for the bridge's local port.
func (t *transaction) port(name string) *ovsdb.PortSpec {
	if s, changed := t.ports[name]; changed {
		return s
	}
	st := t.bridge.PortByName(name)
	if st == nil || st.Port == nil {
		return nil
	}
	p := st.Port
	return &ovsdb.PortSpec{
		Name: name, Type: p.Type(), Options: p.Options(), ExternalIDs: p.ExternalIDs(),
		OFPortRequest: p.OFPortRequest(),
		MAC:           p.MAC(), Tag: p.Tag(), MTURequest: p.MTURequest(),
	}
}

func (t *transaction) set(name string, s *ovsdb.PortSpec) {
	if _, changed := t.ports[name]; !changed {
		t.order = append(t.order, name)
	}
	t.ports[name] = s
}

// commit applies the collected port changes to the switch.
func (t *transaction) commit() error {
	var ops []datapath.Op
	for _, name := range t.order {
		var op datapath.Op
		if st := t.bridge.PortByName(name); st != nil && st.Port != nil {
			op.Old = st.Port
		}
		if s := t.ports[name]; s != nil {
			p, err := ovsdb.NewPort(*s)
			if err != nil {
				return err
			}
			op.New = p
		}
		if op.Old != nil || op.New != nil {
			ops = append(ops, op)
		}
	}
	if len(ops) == 0 {
		return nil
	}
	return firstError(t.bridge.ApplyPorts(ops))
}

// do runs one ovs-vsctl command within the transaction. The slice words holds the command's options, name and
// arguments, in that order.
func (t *transaction) do(words []string) error {
	option := ""
	for len(words) > 0 && strings.HasPrefix(words[0], "-") {
		switch {
		case words[0] == "--may-exist", words[0] == "--if-exists":
			option = words[0]
		case words[0] == "--no-wait", strings.HasPrefix(words[0], "--timeout="): // there is nothing to wait for
		default:
			return fmt.Errorf("option %s is not modelled", words[0])
		}
		words = words[1:]
	}
	if len(words) == 0 {
		return fmt.Errorf("no command after %s", option)
	}
	t.hasCommand = true
	name := words[0]
	args := words[1:]
	allowed := map[string]string{"add-port": "--may-exist", "del-port": "--if-exists", "set": "--if-exists"}[name]
	if option != "" && option != allowed {
		return fmt.Errorf("'%s' command has no '%s' option", name, option)
	}
	switch name {
	case "show":
		for _, st := range t.bridge.Ports() {
			fmt.Fprintf(&t.out, "%s ofport=%d type=%q\n", st.Name, st.OFPort, st.Type)
		}
		return nil
	case "list-ports":
		if err := t.checkBridgeArgs(args, 1); err != nil {
			return err
		}
		for _, st := range t.bridge.Ports() {
			if st.Port != nil {
				t.out.WriteString(st.Name + "\n")
			}
		}
		return nil
	case "add-port":
		return t.addPort(args, option != "")
	case "del-port":
		if len(args) == 2 {
			if err := t.checkBridgeArgs(args, 2); err != nil {
				return err
			}
			args = args[1:]
		}
		if len(args) != 1 {
			return fmt.Errorf("del-port: want [%s] PORT", t.bridge.Name)
		}
		if t.port(args[0]) == nil {
			if option != "" {
				return nil
			}
			return fmt.Errorf("no port named %s", args[0])
		}
		t.set(args[0], nil)
		return nil
	case "set":
		return t.setColumns(args, option != "")
	case "clear":
		if len(args) != 3 || strings.ToLower(args[0]) != "port" || args[2] != "external_ids" {
			return fmt.Errorf("clear: found %q, allowed: Port NAME external_ids", strings.Join(args, " "))
		}
		s := t.port(args[1])
		if s == nil {
			return fmt.Errorf("no row %q in table Port", args[1])
		}
		s.ExternalIDs = nil
		t.set(args[1], s)
		return nil
	}
	return fmt.Errorf("%s is not modelled; there are show, list-ports, add-port, del-port, set, clear", name)
}

// checkBridgeArgs checks the arguments of an ovs-vsctl command. It returns an error unless there are exactly count
// arguments, and the first argument is the bridge's name.
func (t *transaction) checkBridgeArgs(args []string, count int) error {
	switch {
	case len(args) != count:
		return fmt.Errorf("found %d arguments, want %d", len(args), count)
	case args[0] != t.bridge.Name:
		return fmt.Errorf("no bridge named %s", args[0])
	}
	return nil
}

// addPort implements the ovs-vsctl command "add-port BRIDGE PORT [COLUMN=VALUE…]". The columns belong to the Port
// table.
func (t *transaction) addPort(args []string, mayExist bool) error {
	if len(args) < 2 {
		return fmt.Errorf("add-port: want %s PORT", t.bridge.Name)
	}
	if err := t.checkBridgeArgs(args[:2], 2); err != nil {
		return err
	}
	name := args[1]
	if t.port(name) != nil {
		if mayExist {
			return nil
		}
		return fmt.Errorf("cannot create a port named %s because a port named %s already exists on bridge %s",
			name, name, t.bridge.Name)
	}
	t.set(name, &ovsdb.PortSpec{Name: name})
	return t.assignColumns("port", name, args[2:])
}

// setColumns implements the ovs-vsctl command "set TABLE RECORD COLUMN=VALUE…", for the tables Port and Interface.
func (t *transaction) setColumns(args []string, ifExists bool) error {
	if len(args) < 3 {
		return fmt.Errorf("set: want TABLE RECORD COLUMN=VALUE…")
	}
	table := strings.ToLower(args[0])
	name := args[1]
	if table != "port" && table != "interface" {
		return fmt.Errorf("set %s is not modelled; there are Port, Interface", args[0])
	}
	s := t.port(name)
	if s == nil {
		if ifExists {
			return nil
		}
		return fmt.Errorf("no row %q in table %s", name, args[0])
	}
	t.set(name, s)
	return t.assignColumns(table, name, args[2:])
}

// interfaceTypes are the types of interfaces that are modelled.
var interfaceTypes = []string{"system", "internal", "geneve", "vxlan"}

// assignColumns applies assignments of the form COLUMN=VALUE, one per word, to the named port. The parameter table is
// the OVSDB table of the columns: "port" or "interface".
func (t *transaction) assignColumns(table, name string, words []string) error {
	s := t.ports[name]
	for _, w := range words {
		column, value, ok := strings.Cut(w, "=")
		if !ok {
			return fmt.Errorf("%s: found %q, allowed: COLUMN=VALUE", name, w)
		}
		column, key, keyed := strings.Cut(column, ":")
		value = strings.Trim(value, `"`)
		number := func(high uint64) (uint16, error) {
			n, err := strconv.ParseUint(value, 10, 16)
			if err != nil || n > high {
				return 0, fmt.Errorf("%s: %s: found %q, allowed: 0 to %d", name, column, value, high)
			}
			return uint16(n), nil
		}
		var err error
		switch at := table + "." + column; {
		case at == "interface.type" && !keyed:
			if !slices.Contains(interfaceTypes, value) {
				return fmt.Errorf("%s: type: found %q, allowed: %s", name, value, strings.Join(interfaceTypes, ", "))
			}
			s.Type = strings.TrimPrefix(value, "system")
		case at == "interface.ofport_request" && !keyed:
			s.OFPortRequest, err = number(ovsdb.MaxRequestedOFPort)
		case at == "interface.mtu_request" && !keyed:
			s.MTURequest, err = number(65535)
		case at == "interface.mac" && !keyed:
			s.MAC = value
		case at == "interface.options" && keyed:
			s.Options = withEntry(s.Options, key, value)
		case at == "port.tag" && !keyed:
			s.Tag, err = number(4094)
		case at == "port.external_ids" && keyed:
			s.ExternalIDs = withEntry(s.ExternalIDs, key, value)
		default:
			return fmt.Errorf("%s: %s of %s is not modelled; "+
				"there are type, ofport_request, mtu_request, mac and options:KEY of an Interface, "+
				"tag and external_ids:KEY of a Port", name, column, table)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// withEntry sets m[key] to value and returns m, allocating the map if it is nil.
func withEntry(m map[string]string, key, value string) map[string]string {
	if m == nil {
		m = map[string]string{}
	}
	m[key] = value
	return m
}
