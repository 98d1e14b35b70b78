package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/internal/ground/spelling"
)

// part describes an argument or an option of a command: a field of its step, and how it is written, read and checked.
// The functions below make the usual ones.
type part struct {
	// name is the KEY of an option, or what usage and errors call an argument.
	name string
	// value is what usage shows for the value of an option.
	value string
	// ops are the operators that can stand before the value of an option, separated by blanks; "" for an option without
	// a value.
	ops string
	// required is set for an option that cannot be left out. or is set if usage shows the option as an alternative to the
	// one before it: [ok|drop].
	required, alternative bool
	// joinable is set for an option without a value that can be joined with others of its kind by |: read gets them all.
	joinable bool
	// read sets the field from a word. op is the operator before it, "" if there is none.
	read func(op, word string) error
	// text returns the field as a word that read understands. given reports whether the field is set.
	text  func() string
	isSet func() bool
	// op returns the operator to write; nil for options that have only =.
	op func() string
	// check checks the names in the field, and declare adds a new name for later steps. Both are nil for fields without
	// names.
	check, declare func(v *nameVisitor)
	// usageText replaces what usage would show for the part. If silent is set, it shows nothing.
	usageText string
	hidden    bool
	// omitNameInErrors is set if errors need not name the part, because it is clear from what they say is allowed.
	omitNameInErrors bool
	// readUnknown reads an option that no other part describes, such as a label. Only one part of a command can have it.
	readUnknown func(options []part, key, op, value string) error
	// write writes the part, if text is not enough for that. options are all options of the command.
	write func(p *printer, options []part)
}

// required makes an option one that cannot be left out.
func required(p part) part {
	p.required = true
	return p
}

// withCheck adds a check of names.
func (p part) withCheck(check func(v *nameVisitor)) part {
	p.check = check
	return p
}

// field is a field of any type. Its zero value stands for a part that is not given.
func field[T comparable](name, value string, v *T, read func(string) (T, error), text func(T) string) part {
	return part{
		name: name, value: value, ops: "=",
		read:  func(_, word string) (err error) { *v, err = read(word); return err },
		text:  func() string { return text(*v) },
		isSet: func() bool { return *v != *new(T) },
	}
}

// listField is a list. An empty one stands for a part that is not given.
func listField[T fmt.Stringer](name, value, separator string, v *[]T, read func(string) ([]T, error)) part {
	return part{
		name: name, value: value, ops: "=",
		read:  func(_, word string) (err error) { *v, err = read(word); return err },
		text:  func() string { return join(*v, separator) },
		isSet: func() bool { return len(*v) > 0 },
	}
}

func identity(s string) string { return s }

// word is any word that check accepts.
func word(name, value string, v *string, check func(string) error) part {
	return field(name, value, v, func(w string) (string, error) { return w, check(w) }, identity)
}

// literal is a fixed word, such as ->.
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

// flag is an option without a value, such as yaml.
func flag(name string, v *bool) part {
	return part{
		name:  name,
		read:  func(_, _ string) error { *v = true; return nil },
		text:  func() string { return name },
		isSet: func() bool { return *v },
	}
}

// choice is one of several words. An argument needs no name.
func choice(name string, v *string, words ...string) part {
	p := field(name, strings.Join(words, "|"), v, func(w string) (string, error) { return oneOf(w, words...) }, identity)
	if name == "" {
		p.name = p.value
		p.omitNameInErrors = true
	}
	return p
}

// boolChoice is a bool that is written as one of two words. The first word stands for the value first, the second for its
// opposite.
func boolChoice(name string, v *bool, first bool, words ...string) part {
	p := field(name, strings.Join(words, "|"), v, func(w string) (bool, error) {
		w, err := oneOf(w, words...)
		return (w == words[0]) == first, err
	}, func(set bool) string { return words[map[bool]int{first: 0, !first: 1}[set]] })
	if name == "" {
		p.name = p.value
		p.omitNameInErrors = true
	}
	return p
}

// number is a decimal number from low to high.
func number(name string, v *int, low, high int) part {
	return field(name, "N", v, func(w string) (int, error) { return parseInt(w, low, high) },
		func(n int) string { return fmt.Sprint(n) })
}

// count is a number that can also be 0: if it is not given, it is nil.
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

// bound is KEY=N or KEY<=N.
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

// matching is KEY=A|B or KEY!=A|B. check checks each of the values.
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

// duration is a duration of at least low.
func duration(name, value string, v *time.Duration, low time.Duration) part {
	return field(name, value, v, func(w string) (time.Duration, error) { return parseDuration(w, low) }, formatDuration)
}

func ipAddress(name string, v *netip.Addr) part {
	return field(name, "A", v, parseIP, netip.Addr.String)
}

// ips is one address, or one of each family.
func ips(name string, v *[]netip.Addr) part { return listField(name, "A[,B]", ",", v, parseIPs) }

func network(name string, v *netip.Prefix) part {
	return field(name, "CIDR", v, parsePrefix, netip.Prefix.String)
}

func servedPorts(name string, v *[]PortProto) part {
	return listField(name, "8080/tcp,8080/udp", ",", v, parseServe)
}

// node is a node, or one of the extra words, such as *.
func node(name string, v *NodeRef, extra ...string) part {
	p := field(name, "N", v, func(w string) (NodeRef, error) { return parseNode(w, extra...) }, NodeRef.String)
	if len(extra) > 0 {
		p.usageText = strings.Join(append([]string{name}, extra...), "|")
	}
	return p.withCheck(func(c *nameVisitor) { c.node(*v) })
}

// agentSelector is whose agent is meant: that of a node, the controller, or those of all nodes.
func agentSelector(v *NodeRef) part { return node("N", v, Controller, AllNodes) }

// machine is a node or an external host.
func machine(name string, v *NodeRef) part {
	return node(name, v).withCheck(func(c *nameVisitor) { c.machine(*v) })
}

// nodes is a list of nodes. It can also have the extra words.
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

// hostName is the name of a node, an external host or a network that need not exist yet.
func hostName(name, value string, v *string) part { return word(name, value, v, checkHostName) }

// pod is a Pod, by its name or as backend/NAME.
func pod(v *PodRef) part {
	return field("NS/NAME", "", v, parsePod, PodRef.String).withCheck(func(c *nameVisitor) { c.pod(*v) })
}

// namespaced is the name of an object with its namespace, NS/NAME.
func namespaced(name string, ns, objName *string) part {
	return part{
		name: name,
		read: func(_, w string) (err error) { *ns, *objName, err = parseNamespaced(w); return err },
		text: func() string { return *ns + "/" + *objName },
	}
}

// object is a Kubernetes object, by its kind and name. extra are words that can stand in place of the name.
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
				v.Name = w // without a kind: that was reported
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

// unit is a unit of an agent, as expect-writes and expect-objects name it.
func unit(v *ObjectRef) part { return field("unit", "KIND/NAME", v, parseUnit, unitText) }

// address is an address expression.
func address(name string, v *Address) part {
	return field(name, "A", v, ParseAddress, Address.String).withCheck(func(c *nameVisitor) { c.address(*v) })
}

// file is a file that the scenario applies.
func file(v *string) part {
	return word("FILE", "", v, notEmpty).withCheck(func(c *nameVisitor) { c.file(*v) })
}

func notEmpty(w string) error {
	if w == "" {
		return fmt.Errorf("found an empty word%s", variableHint(w))
	}
	return nil
}

// labels are options KEY=VALUE with any key that no other option has.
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
				if slices.ContainsFunc(options, func(o part) bool { return key == o.name || looksMisspelled(key, o.name) }) {
					key = "label:" + key
				}
				p.raw(quoteOption(key, "=", kv.Value))
			}
		},
	}
}

// looksMisspelled reports whether a key is so close to the name of an option that it is probably misspelled, and not a label.
func looksMisspelled(key, option string) bool {
	return len(option) >= 4 && spelling.Distance(strings.ToLower(key), strings.ToLower(option)) <= 1
}

// settings are options that are kept as a list of KEY=VALUE, in the order in which they are written. known describes
// each of them. shown, if not "", is what usage shows for all of them together.
func settings(shown string, list *[]KeyValue, known []part) []part {
	canonical := func(kv KeyValue) string {
		i := slices.IndexFunc(known, func(p part) bool { return p.name == kv.Key })
		if i < 0 || known[i].read("=", kv.Value) != nil {
			return kv.Value // it is wrong: the checks report that
		}
		return known[i].text()
	}
	parts := slices.Clone(known)
	for i, p := range known {
		parts[i].hidden = shown != ""
		parts[i].read = func(_, value string) error {
			*list = append(*list, KeyValue{p.name, canonical(KeyValue{p.name, value})})
			return p.read("=", value)
		}
		parts[i].write = func(*printer, []part) {} // the first writes all
	}
	parts[0].usageText = shown
	parts[0].hidden = false
	parts[0].write = func(out *printer, _ []part) {
		for _, kv := range *list {
			out.raw(quoteOption(kv.Key, "=", canonical(kv)))
		}
	}
	return parts
}

// argList is for a list of arguments, at least one, with separator between them. one returns the part that describes a
// single element.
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
