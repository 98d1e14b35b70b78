package host

import (
	"fmt"
	"strings"
)

// SplitWords splits a command line into words at spaces, tabs and newlines. Text in single or double quotes stays in
// one word, and the quotes are removed. Outside single quotes, a backslash escapes the next character.
func SplitWords(s string) ([]string, error) {
	if !strings.ContainsAny(s, `"'\`) {
		return strings.FieldsFunc(s, func(r rune) bool { return r == ' ' || r == '\t' || r == '\n' }), nil
	}
	var out []string
	var cur strings.Builder
	in := false
	quoted := rune(0)
	esc := false
	for _, r := range s {
		switch {
		case esc:
			cur.WriteRune(r)
			esc = false
		case r == '\\' && quoted != '\'':
			esc = true
			in = true
		case quoted != 0:
			if r == quoted {
				quoted = 0
			} else {
				cur.WriteRune(r)
			}
		case r == '"' || r == '\'':
			quoted = r
			in = true
		case r == ' ' || r == '\t' || r == '\n':
			if in {
				out = append(out, cur.String())
				cur.Reset()
				in = false
			}
		default:
			cur.WriteRune(r)
			in = true
		}
	}
	if quoted != 0 || esc {
		return nil, fmt.Errorf("%q: open quote or backslash at the end", s)
	}
	if in {
		out = append(out, cur.String())
	}
	return out, nil
}

// ParseRuleSpec parses a rule as it is written after "iptables -A CHAIN". It returns an error that names any option,
// match or target that RuleSpec does not model.
func ParseRuleSpec(f Family, text string) (*RuleSpec, error) {
	w, err := SplitWords(text)
	if err != nil {
		return nil, err
	}
	return ParseRuleWords(f, w)
}

// ParseRuleWords is like ParseRuleSpec, for a rule that is already split into words.
func ParseRuleWords(f Family, w []string) (*RuleSpec, error) {
	p := &specParser{w: w, r: &RuleSpec{Family: f}}
	if err := p.parse(); err != nil {
		return nil, fmt.Errorf("rule %q: %w", strings.Join(w, " "), err)
	}
	return p.r, nil
}

// specParser parses the words of an iptables rule into a RuleSpec. The field w holds the words that are not read yet,
// and the field r holds the result.
type specParser struct {
	w    []string
	r    *RuleSpec
	not  bool
	seen string // the singleUseOptions seen so far, concatenated
	// module is the name after the last -m; its options may follow.
	module string
}

func (p *specParser) value(opt string) (string, error) {
	if len(p.w) == 0 {
		return "", fmt.Errorf("nothing after %s", opt)
	}
	v := p.w[0]
	p.w = p.w[1:]
	if v == "!" {
		return "", fmt.Errorf("%s !: write ! before the option", opt)
	}
	return v, nil
}

func (p *specParser) parse() error {
	for len(p.w) > 0 {
		opt := p.w[0]
		p.w = p.w[1:]
		if opt == "!" {
			if p.not {
				return fmt.Errorf("two ! in a row")
			}
			p.not = true
			continue
		}
		if err := p.option(opt); err != nil {
			return err
		}
		if p.not {
			return fmt.Errorf("%s cannot be negated", opt)
		}
	}
	if p.not {
		return fmt.Errorf("! at the end")
	}
	for _, m := range p.r.Matches { // -p may come after -m
		if ports, ok := m.(MatchPorts); ok && p.r.Proto != (ProtoMatch{Num: ports.Proto}) {
			return fmt.Errorf("-m %[1]s needs -p %[1]s", protoName(ports.Proto))
		}
	}
	return nil
}

// negated reports whether a "!" preceded the current option, and clears the parser's record of the "!".
func (p *specParser) negated() bool {
	n := p.not
	p.not = false
	return n
}

// singleUseOptions lists the iptables options that may occur only once in a rule. It maps each spelling of such an
// option to the short spelling.
var singleUseOptions = map[string]string{
	"-s": "-s", "--source": "-s", "--src": "-s", "-d": "-d", "--destination": "-d", "--dst": "-d", "-i": "-i",
	"--in-interface": "-i",
	"-o":             "-o", "--out-interface": "-o", "-p": "-p", "--protocol": "-p", "--proto": "-p",
}

func (p *specParser) option(opt string) error {
	if name := singleUseOptions[opt]; name != "" {
		if strings.Contains(p.seen, name) {
			return fmt.Errorf("multiple %s flags not allowed", name)
		}
		p.seen += name
	}
	switch opt {
	case "-s", "--source", "--src", "-d", "--destination", "--dst":
		m, err := p.net(opt)
		if err != nil {
			return err
		}
		if opt == "-s" || opt == "--source" || opt == "--src" {
			p.r.Src = m
		} else {
			p.r.Dst = m
		}
	case "-i", "--in-interface", "-o", "--out-interface":
		n := p.negated()
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		if err := checkLinkName(opt, v); err != nil {
			return err
		}
		if opt == "-i" || opt == "--in-interface" {
			p.r.In = LinkMatch{v, n}
		} else {
			p.r.Out = LinkMatch{v, n}
		}
	case "-p", "--protocol", "--proto":
		n := p.negated()
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		num, err := parseProto(v)
		if err != nil {
			return err
		}
		p.r.Proto = ProtoMatch{num, n}
		if num == 0 {
			p.r.Proto.Not = false
		}
	case "-m", "--match":
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		return p.matchModule(v)
	case "-j", "--jump", "-g", "--goto":
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		if p.r.Target != nil {
			return fmt.Errorf("a second target %s", v)
		}
		return p.target(v, opt == "-g" || opt == "--goto")
	default:
		return p.matchOption(opt)
	}
	return nil
}

func (p *specParser) net(opt string) (NetMatch, error) {
	n := p.negated()
	v, err := p.value(opt)
	if err != nil {
		return NetMatch{}, err
	}
	if v == "0/0" && p.r.Family == V4 {
		v = "0.0.0.0/0"
	}
	pre, err := parsePrefix(v)
	if err != nil {
		return NetMatch{}, fmt.Errorf("%s: %w", opt, err)
	}
	if FamilyOf(pre.Addr()) != p.r.Family {
		return NetMatch{}, fmt.Errorf("%s %s: not of family %s", opt, v, p.r.Family)
	}
	if pre.Bits() == 0 && !n {
		return NetMatch{}, nil
	}
	return NetMatch{pre.Masked(), n}, nil
}

func (p *specParser) add(m Match) { p.r.Matches = append(p.r.Matches, m) }

// lastMatch returns the match that the parser added last. It returns false if there is no match, or if the last match
// does not have type T. The parser uses it to attach an option to the preceding -m.
func lastMatch[T Match](p *specParser) (T, bool) {
	if n := len(p.r.Matches); n > 0 {
		m, ok := p.r.Matches[n-1].(T)
		return m, ok
	}
	var zero T
	return zero, false
}

func (p *specParser) setLast(m Match) { p.r.Matches[len(p.r.Matches)-1] = m }

func (p *specParser) matchModule(name string) error {
	p.module = name
	switch name {
	case "tcp", "udp", "sctp":
		num, err := parseProto(name)
		if err != nil {
			return err
		}
		p.add(MatchPorts{Proto: num})
	case "icmp", "icmp6":
		num := uint8(1)
		six := name == "icmp6"
		if six {
			num = 58
		}
		if p.r.Proto != (ProtoMatch{Num: num}) || six != (p.r.Family == V6) {
			return fmt.Errorf("-m %s needs -p of that protocol and its family", name)
		}
	case "conntrack":
		p.add(MatchConntrack{})
	case "state":
		p.add(MatchConntrack{Legacy: true})
	case "addrtype":
		p.add(MatchAddrType{})
	case "statistic":
		return p.statistic()
	case "recent":
		return p.recent()
	case "nfacct":
		return p.nfacct()
	case "comment", "set", "mark", "connmark", "mac", "multiport":
	default:
		return fmt.Errorf("-m %s: not modelled (known: addrtype, comment, connmark, conntrack, icmp, icmp6, "+
			"mac, mark, multiport, nfacct, recent, sctp, set, state, statistic, tcp, udp)", name)
	}
	return nil
}

func (p *specParser) matchOption(opt string) error {
	switch opt {
	case "--sport", "--source-port", "--dport", "--destination-port", "--tcp-flags", "--syn":
		return p.ports(opt)
	case "--icmp-type", "--icmpv6-type":
		return p.icmp(opt)
	case "--sports", "--source-ports", "--dports", "--destination-ports", "--ports":
		return p.multiport(opt)
	case "--match-set":
		return p.set(opt)
	case "--mark":
		if p.module != "mark" && p.module != "connmark" {
			return fmt.Errorf("--mark needs -m mark or -m connmark")
		}
		n := p.negated()
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		val, mask, err := parseMark(v)
		if err != nil {
			return err
		}
		p.add(MatchMark{Value: val, Mask: mask, Not: n, Conn: p.module == "connmark"})
	case "--mac-source":
		n := p.negated()
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		mac, err := ParseMAC(v)
		if err != nil {
			return err
		}
		p.add(MatchMAC{mac, n})
	case "--comment":
		v, err := p.value(opt)
		if err != nil {
			return err
		}
		if len(v) > 255 {
			return fmt.Errorf("comment of %d bytes: want at most 255", len(v))
		}
		p.add(MatchComment{v})
	case "--ctstate", "--state", "--ctproto", "--ctorigsrc", "--ctorigdst", "--ctreplsrc", "--ctrepldst",
		"--ctorigsrcport", "--ctorigdstport", "--ctdir":
		return p.conntrack(opt)
	case "--src-type", "--dst-type", "--limit-iface-in", "--limit-iface-out":
		return p.addrType(opt)
	default:
		return fmt.Errorf("option %s: not modelled", opt)
	}
	return nil
}
