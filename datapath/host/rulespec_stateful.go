package host

import (
	"fmt"
	"math"
	"strconv"
)

// Certain is the MatchStatistic.Probability of a rule that matches every packet.
const Certain = 1 << 31

// MatchStatistic is the iptables match -m statistic --mode random. A packet matches with the probability
// Probability/Certain, as in the kernel.
type MatchStatistic struct{ Probability uint32 }

// MatchRecent is the iptables match -m recent, which keeps a named list of source addresses. It has two modes:
//
//   - If the field Set is true (--set), it adds the packet's source to the list, and always matches.
//   - If Set is false (--rcheck), it matches if the source is in the list. A non-zero field Seconds limits how long ago
//     the source may have been added.
type MatchRecent struct {
	Name      string
	Set, Reap bool
	Seconds   uint32
	Family    Family
}

// MatchNFAcct is the iptables match -m nfacct, which counts packets in the named counter. It matches every packet. The
// counter must exist when the rule is added.
type MatchNFAcct struct{ Name string }

func (m MatchStatistic) args() []string {
	probability := fmt.Sprintf("%.11f", float64(m.Probability)/Certain)
	return []string{"-m", "statistic", "--mode", "random", "--probability", probability}
}

func (m MatchRecent) args() []string {
	b := argBuilder{"-m", "recent", "--rcheck"}
	if m.Set {
		b[2] = "--set"
	}
	if m.Seconds > 0 {
		b.opt(false, "--seconds", fmt.Sprint(m.Seconds))
	}
	if m.Reap {
		b.opt(false, "--reap")
	}
	return append(b, "--name", m.Name, "--mask", fullMask(m.Family), "--rsource")
}

// args returns the iptables arguments of the match. iptables-save prints two spaces before the counter's name, but that
// makes no difference to a parser.
func (m MatchNFAcct) args() []string { return []string{"-m", "nfacct", "--nfacct-name", m.Name} }

func fullMask(f Family) string {
	if f == V6 {
		return "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"
	}
	return "255.255.255.255"
}

// moduleOptions parses the options that follow an iptables -m, and returns their values by option name. The options in
// valueOptions take a value. The options in flagOptions take none, and are returned with the value "". Parsing stops at
// the first word that is in neither set.
func (p *specParser) moduleOptions(flagOptions, valueOptions map[string]bool) (map[string]string, error) {
	found := map[string]string{}
	for len(p.w) > 0 && (flagOptions[p.w[0]] || valueOptions[p.w[0]]) {
		opt := p.w[0]
		p.w = p.w[1:]
		if _, twice := found[opt]; twice {
			return nil, fmt.Errorf("option %s can only be used once", opt)
		}
		found[opt] = ""
		if valueOptions[opt] {
			v, err := p.value(opt)
			if err != nil {
				return nil, err
			}
			found[opt] = v
		}
	}
	return found, nil
}

func (p *specParser) statistic() error {
	o, err := p.moduleOptions(nil, map[string]bool{"--mode": true, "--probability": true})
	if err != nil {
		return err
	}
	if o["--mode"] != "random" {
		return fmt.Errorf("-m statistic --mode %q: not modelled (known: random)", o["--mode"])
	}
	v, err := strconv.ParseFloat(o["--probability"], 64)
	if err != nil || !(v >= 0 && v <= 1) {
		return fmt.Errorf("--probability %q: want 0 to 1", o["--probability"])
	}
	p.add(MatchStatistic{uint32(math.Round(v * Certain))})
	return nil
}

func (p *specParser) recent() error {
	o, err := p.moduleOptions(map[string]bool{"--set": true, "--rcheck": true, "--reap": true, "--rsource": true},
		map[string]bool{"--name": true, "--seconds": true, "--mask": true})
	if err != nil {
		return err
	}
	has := func(opt string) bool {
		_, ok := o[opt]
		return ok
	}
	m := MatchRecent{Name: "DEFAULT", Set: has("--set"), Reap: has("--reap"), Family: p.r.Family}
	if has("--name") {
		m.Name = o["--name"]
	}
	if has("--seconds") {
		seconds, err := strconv.ParseUint(o["--seconds"], 10, 32)
		if err != nil || seconds == 0 {
			return fmt.Errorf("--seconds %q: want a number from 1 up", o["--seconds"])
		}
		m.Seconds = uint32(seconds)
	}
	switch {
	case m.Set == has("--rcheck"):
		return fmt.Errorf("-m recent: want either --set or --rcheck (other operations are not modelled)")
	case m.Set && m.Seconds > 0:
		return fmt.Errorf("--seconds needs --rcheck")
	case m.Reap && m.Seconds == 0:
		return fmt.Errorf("--reap needs --seconds")
	case has("--mask") && o["--mask"] != fullMask(m.Family):
		return fmt.Errorf("--mask %s: not modelled", o["--mask"])
	}
	p.add(m)
	return nil
}

func (p *specParser) nfacct() error {
	o, err := p.moduleOptions(nil, map[string]bool{"--nfacct-name": true})
	if err != nil {
		return err
	}
	if o["--nfacct-name"] == "" {
		return fmt.Errorf("-m nfacct needs --nfacct-name")
	}
	p.add(MatchNFAcct{o["--nfacct-name"]})
	return nil
}
