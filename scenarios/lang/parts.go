package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/lib/spelling"
)

// part describes one argument or option of a command: how the corresponding field of the step is parsed, printed and
// checked. The functions in this file create parts for the common types. Each takes a pointer to the field.
type part struct {
	// name is the KEY of an option, or the name of an argument in usage and errors.
	name string
	// value is the placeholder for an option's value in the usage text.
	value string
	// ops are the operators that can stand before the value of an option, separated by blanks; "" for an option without
	// a value.
	ops string
	// required is set if the option cannot be omitted. alternative is set if the usage text shows the option as an
	// alternative to the previous one, as in [ok|drop].
	required, alternative bool
	// joinable is set for an option without a value that can be joined with others by |, as in drop|reject. read then
	// receives the whole word.
	joinable bool
	// read sets the field from a word. op is the operator before it, "" if there is none.
	read func(op, word string) error
	// text formats the field as a word that read accepts. isSet reports whether the field has a value.
	text  func() string
	isSet func() bool
	// op returns the operator to write; nil for options that have only =.
	op func() string
	// check checks the names in the field, and declare adds a new name for later steps. Both are nil for fields without
	// names.
	check, declare func(v *nameVisitor)
	// usageText, if set, replaces the generated usage text of the part. hidden omits the option from the usage text.
	usageText string
	hidden    bool
	// unsupported is set for an option that exists only to explain why it is refused. No list of options has it.
	unsupported bool
	// omitNameInErrors is set if the part's errors are clear without its name as a prefix.
	omitNameInErrors bool
	// readUnknown parses an option that no other part describes, such as a label. At most one part of a command can set
	// it.
	readUnknown func(options []part, key, op, value string) error
	// write, if set, prints the part instead of text. options lists all options of the command.
	write func(p *printer, options []part)
}

// required returns a copy of the option p that is marked as mandatory.
func required(p part) part {
	p.required = true
	return p
}

// withCheck returns a copy of p that uses the given function to check that the names in its value, such as node names,
// are declared.
func (p part) withCheck(check func(v *nameVisitor)) part {
	p.check = check
	return p
}

// field describes a command's argument or option whose value is stored in *v. The function read parses the value, and
// the function text formats it. A zero value counts as not set. The usage text shows an option as name=placeholder.
func field[T comparable](name, placeholder string, v *T, read func(string) (T, error), text func(T) string) part {
	return part{
		name: name, value: placeholder, ops: "=",
		read:  func(_, word string) (err error) { *v, err = read(word); return err },
		text:  func() string { return text(*v) },
		isSet: func() bool { return *v != *new(T) },
	}
}

// listField describes an argument or option whose value is a list, stored in *v. The function read parses the whole
// list. The list is printed with the separator between its elements. An empty list counts as not set.
func listField[T fmt.Stringer](name, value, separator string, v *[]T, read func(string) ([]T, error)) part {
	return part{
		name: name, value: value, ops: "=",
		read:  func(_, word string) (err error) { *v, err = read(word); return err },
		text:  func() string { return join(*v, separator) },
		isSet: func() bool { return len(*v) > 0 },
	}
}

func identity(s string) string { return s }

// word describes an argument or option whose value is a string, stored in *v. The given function validates the string.
func word(name, value string, v *string, check func(string) error) part {
	return field(name, value, v, func(w string) (string, error) { return w, check(w) }, identity)
}

// literal describes an argument that must be exactly the word w, such as "->".
func literal(w string) part {
	return part{
		name: w, omitNameInErrors: true,
		read: func(_, found string) error {
			if found != w {
				return usageError{fmt.Errorf("found %q instead of %q", found, w)}
			}
			return nil
		},
		text: func() string { return w },
	}
}

// flag describes an option without a value, such as "yaml". If the option is present, *v is set to true.
func flag(name string, v *bool) part {
	return part{
		name:  name,
		read:  func(_, _ string) error { *v = true; return nil },
		text:  func() string { return name },
		isSet: func() bool { return *v },
	}
}

// choice describes an argument or option whose value must be one of the given words, and is stored in *v. For a
// positional argument, the name can be empty.
func choice(name string, v *string, words ...string) part {
	parse := func(w string) (string, error) { return oneOf(w, words...) }
	p := field(name, strings.Join(words, "|"), v, parse, identity)
	if name == "" {
		p.name = p.value
		p.omitNameInErrors = true
	}
	return p
}

// boolChoice describes an argument or option that sets the bool *v, and is written as one of at most two words.
// words[0] stores firstValue in *v, and words[1] stores the opposite value.
func boolChoice(name string, v *bool, firstValue bool, words ...string) part {
	p := field(name, strings.Join(words, "|"), v, func(w string) (bool, error) {
		w, err := oneOf(w, words...)
		return (w == words[0]) == firstValue, err
	}, func(set bool) string { return words[map[bool]int{firstValue: 0, !firstValue: 1}[set]] })
	if name == "" {
		p.name = p.value
		p.omitNameInErrors = true
	}
	return p
}

// number describes an argument or option whose value is a decimal number from low to high, stored in *v.
func number(name string, v *int, low, high int) part {
	return field(name, "N", v, func(w string) (int, error) { return parseInt(w, low, high) },
		func(n int) string { return fmt.Sprint(n) })
}

// count describes an option whose value is a number that may be 0. If the option is omitted, *v stays nil.
func count(name string, v **int) part {
	return part{
		name: name, value: "N", ops: "=",
		read: func(_, word string) error {
			n, err := parseInt(word, 0, maxCount)
			*v = &n
			return err
		},
		text:  func() string { return fmt.Sprint(**v) },
		isSet: func() bool { return *v != nil },
	}
}

// bound describes an option that expects an exact number (KEY=N) or an upper limit (KEY<=N). The value is stored in *v.
func bound(name string, v **Bound) part {
	return part{
		name: name, value: "N|<=N", ops: "= <=",
		read:  func(op, word string) (err error) { *v, err = parseBound(op, word); return err },
		text:  func() string { return fmt.Sprint((*v).N) },
		isSet: func() bool { return *v != nil },
		op: func() string {
			if (*v).AtMost {
				return "<="
			}
			return "="
		},
	}
}

// matching describes an option of the form KEY=A|B or KEY!=A|B, stored in *v. The function read parses each listed
// value. The function check, if not nil, checks that the names in each value are declared.
func matching[T fmt.Stringer](name, value string, v **Match[T], read func(string) (T, error),
	check func(*nameVisitor, T)) part {
	return part{
		name: name, value: value, ops: "= !=",
		read:  func(op, word string) (err error) { *v, err = parseMatch(op, word, read); return err },
		text:  func() string { return (*v).String() },
		isSet: func() bool { return *v != nil },
		op:    func() string { return equalOrNot((*v).Not) },
		check: func(c *nameVisitor) {
			if *v != nil && check != nil {
				for _, one := range (*v).Of {
					check(c, one)
				}
			}
		},
	}
}

func equalOrNot(not bool) string {
	if not {
		return "!="
	}
	return "="
}

// duration describes an argument or option whose value is a duration, stored in *v. The parameter low is the shortest
// duration allowed.
func duration(name, value string, v *time.Duration, low time.Duration) part {
	return field(name, value, v, func(w string) (time.Duration, error) { return parseDuration(w, low) }, formatDuration)
}

// durationLimit describes the option KEY<=D, whose upper limit is stored in *v.
func durationLimit(name string, v *time.Duration) part {
	p := duration(name, "D", v, time.Millisecond)
	p.ops = "<="
	p.op = func() string { return p.ops }
	p.usageText = "[" + name + "<=D]"
	return p
}

func ipAddress(name string, v *netip.Addr) part {
	return field(name, "A", v, parseIP, netip.Addr.String)
}

// ips describes an option whose value is one IP address, or an IPv4 and an IPv6 address. They are stored in *v.
func ips(name string, v *[]netip.Addr) part { return listField(name, "A[,B]", ",", v, parseIPs) }

func network(name string, v *netip.Prefix) part {
	return field(name, "CIDR", v, parsePrefix, netip.Prefix.String)
}

func servedPorts(name string, v *[]PortProto) part {
	return listField(name, "8080/tcp,8080/udp", ",", v, parseServe)
}

// node describes an argument or option that refers to a node, and is stored in *v. It accepts a node's name, owner/IP
// (the node that has that IP), and the given extra keywords, such as *.
func node(name string, v *NodeRef, extra ...string) part {
	p := field(name, "N", v, func(w string) (NodeRef, error) { return parseNode(w, extra...) }, NodeRef.String)
	if len(extra) > 0 {
		p.usageText = strings.Join(append([]string{name}, extra...), "|")
	}
	return p.withCheck(func(c *nameVisitor) { c.node(*v) })
}

// agentSelector describes an argument that selects a process: the agent of one node, the controller, or the agents of
// all nodes (*).
func agentSelector(v *NodeRef) part { return node("N", v, Controller, AllNodes) }

// machine describes an argument that names a node, an external host, a router or one card, and is stored in *v.
func machine(name string, v *NodeRef) part {
	p := field(name, "N", v, func(w string) (NodeRef, error) { return parseMachine(w) }, NodeRef.String)
	return p.withCheck(func(c *nameVisitor) { c.machine(*v) })
}

// parseMachine is like parseNode, but also accepts one card of a machine, such as n1/eth1.
func parseMachine(w string, extra ...string) (NodeRef, error) {
	name, card, _ := strings.Cut(w, "/")
	if slices.Contains(cards, card) && checkHostName(name) == nil {
		return NodeRef{Name: w}, nil
	}
	return parseNode(w, extra...)
}

// nodes describes an argument or option whose value is a list of nodes, stored in *v. The list may also contain the
// given extra keywords, such as *.
func nodes(name, value, separator string, v *[]NodeRef, extra ...string) part {
	return listField(name, value, separator, v, func(w string) (out []NodeRef, err error) {
		for one := range strings.SplitSeq(w, separator) {
			n, err := parseNode(one, extra...)
			if err != nil {
				return nil, err
			}
			out = append(out, n)
		}
		return out, nil
	}).withCheck(func(c *nameVisitor) {
		for _, n := range *v {
			c.node(n)
		}
	})
}

// hostName describes an argument or option that holds the name of a node, an external host or a network. Only the
// name's syntax is checked, so the name need not be declared yet.
func hostName(name, value string, v *string) part { return word(name, value, v, checkHostName) }

// pod describes an argument that refers to a Pod, and is stored in *v. It accepts NS/NAME, and backend/NAME for the Pod
// that answered the connection called NAME.
func pod(v *PodRef) part {
	return field("NS/NAME", "", v, parsePod, PodRef.String).withCheck(func(c *nameVisitor) { c.pod(*v) })
}

// namespaced describes an argument of the form NAMESPACE/NAME, whose halves are stored in *ns and *objName.
func namespaced(name string, ns, objName *string) part {
	return part{
		name: name,
		read: func(_, w string) (err error) { *ns, *objName, err = parseNamespaced(w); return err },
		text: func() string { return *ns + "/" + *objName },
	}
}

// object describes two arguments, the kind and the name of a Kubernetes object, which are stored in *v. The extra
// keywords, such as *, are accepted in place of the name.
func object(v *ObjectRef, extra ...string) []part {
	return []part{objectKind(v), objectName(v, extra...)}
}

func objectKind(v *ObjectRef) part {
	return field("KIND", "", &v.Kind, func(w string) (string, error) { return parseKind(w, Kinds) }, identity)
}

func objectName(v *ObjectRef, extra ...string) part {
	return part{
		name: "NAME", usageText: strings.Join(append([]string{"NS/NAME|NAME"}, extra...), "|"),
		read: func(_, w string) (err error) {
			if v.Kind == "" || slices.Contains(extra, w) {
				v.Name = w // if the kind is missing, that error is already recorded
				return nil
			}
			*v, err = parseObject(v.Kind, w)
			return err
		},
		text:  v.String,
		isSet: func() bool { return v.Name != "" },
		check: func(c *nameVisitor) {
			if v.Kind == "pod" && v.Namespace == "backend" {
				c.pod(PodRef{Backend: v.Name})
			}
		},
	}
}

// unit describes the option unit=KIND/NAME, which limits expect-writes and expect-objects to one Kubernetes object.
func unit(v *ObjectRef) part { return field("unit", "KIND/NAME", v, parseUnit, unitText) }

// address describes an argument or option whose value is an address expression, such as svc/default/web. It is stored
// in *v.
func address(name string, v *Address) part {
	return field(name, "A", v, ParseAddress, Address.String).withCheck(func(c *nameVisitor) { c.address(*v) })
}

// file describes an argument that names a manifest, and is stored in *v. The manifest must exist.
func file(v *string) part {
	return word("FILE", "", v, notEmpty).withCheck(func(c *nameVisitor) { c.file(*v) })
}

func notEmpty(w string) error {
	if w == "" {
		return fmt.Errorf("found an empty word%s", variableHint(w))
	}
	return nil
}

// labels describes the Kubernetes labels of a command, which are stored in *v. Every KEY=VALUE that is not one of the
// command's options is taken as a label. A key that resembles the name of an option must be written as label:KEY.
func labels(v *[]KeyValue) part {
	return part{
		value: "KEY=VALUE…", ops: "=",
		readUnknown: func(options []part, key, _, value string) error {
			label, marked := strings.CutPrefix(key, "label:")
			for _, o := range options {
				if !marked && looksMisspelled(key, o.name) {
					return fmt.Errorf("unknown option %q; did you mean %q? A label of this name is written label:%s=…",
						key, o.name, key)
				}
			}
			if slices.ContainsFunc(*v, func(kv KeyValue) bool { return kv.Key == label }) {
				return fmt.Errorf("label %s is given twice", label)
			}
			*v = append(*v, KeyValue{label, value})
			return checkLabel(label, value, false)
		},
		write: func(p *printer, options []part) {
			for _, kv := range *v {
				key := kv.Key
				resemblesKey := func(o part) bool { return key == o.name || looksMisspelled(key, o.name) }
				if slices.ContainsFunc(options, resemblesKey) {
					key = "label:" + key
				}
				p.raw(quoteOption(key, "=", kv.Value))
			}
		},
	}
}

// looksMisspelled reports whether key is probably a typo of the given option name, and not a label. That is so if they
// differ by at most one edit, ignoring case. Option names shorter than four characters never match.
func looksMisspelled(key, option string) bool {
	return len(option) >= 4 && spelling.Distance(strings.ToLower(key), strings.ToLower(option)) <= 1
}

// settings wraps the given options so that parsing validates each one and appends it to *list as a key and value. The
// list keeps the order in which the options are written. If usageText is not empty, the command's usage shows that text
// instead of the individual options.
func settings(usageText string, list *[]KeyValue, options []part) []part {
	canonical := func(kv KeyValue) string {
		i := slices.IndexFunc(options, func(p part) bool { return p.name == kv.Key })
		if i < 0 || options[i].read("=", kv.Value) != nil {
			return kv.Value // invalid, which the checks report
		}
		return options[i].text()
	}
	parts := slices.Clone(options)
	for i, p := range options {
		parts[i].hidden = usageText != ""
		parts[i].read = func(_, value string) error {
			*list = append(*list, KeyValue{p.name, canonical(KeyValue{p.name, value})})
			return p.read("=", value)
		}
		parts[i].write = func(*printer, []part) {} // parts[0] prints the whole list
	}
	parts[0].usageText = usageText
	parts[0].hidden = false
	parts[0].write = func(out *printer, _ []part) {
		for _, kv := range *list {
			out.raw(quoteOption(kv.Key, "=", canonical(kv)))
		}
	}
	return parts
}

// argList declares one or more positional arguments of the same type, which are stored in *list. If the separator is
// not empty, it must appear as a word between them. The function element describes a single argument. Duplicates are an
// error.
func argList[T any](x *syntax, list *[]T, separator string, element func(*T) part) {
	if x.about != nil {
		p := element(new(T))
		name := p.argumentUsage()
		x.usage.raw(strings.TrimPrefix(name+" "+separator+" "+name, name+"  ") + "…")
		return
	}
	between := func(i int) {
		if i > 0 && separator != "" {
			x.arg(literal(separator))
		}
	}
	for i := range *list {
		between(i)
		x.arg(element(&(*list)[i]))
	}
	seen := map[string]bool{}
	for i := 0; x.in != nil && (i == 0 || x.in.hasMore()); i++ {
		between(i)
		var v T
		p := element(&v)
		errs := len(x.in.errs)
		x.arg(p)
		if len(x.in.errs) == errs {
			if seen[p.text()] {
				x.in.failf("%s is given twice", p.text())
			}
			seen[p.text()] = true
		}
		*list = append(*list, v)
	}
}

// keptNode describes the option as=NAME, which gives a node a second name for later steps.
func keptNode(v *string) part {
	p := hostName("as", "NAME", v)
	p.declare = func(names *nameVisitor) { names.keptNode(*v) }
	return p
}
