package host

import (
	"fmt"
	"strings"

	"towtank/datapath/host"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// verdict is the result of running an iptables rule or chain on a packet.
type verdict int

const (
	verdictContinue verdict = iota // continue with the next rule
	verdictAccept
	verdictDrop
	verdictReturn
)

// runTable runs the packet through the built-in chain that the iptables table t has for the given hook. It reports
// whether the packet is accepted. A nil table, or a table without such a chain, accepts every packet.
func (n *Netns) runTable(t *nfTable, skb *skBuff, hook string) bool {
	if t == nil {
		return true
	}
	ch := t.chains[hook]
	if ch == nil {
		return true
	}
	switch n.runChain(t, ch, skb, hook) {
	case verdictAccept:
		return true
	case verdictDrop:
		return false
	}
	if ch.policy == "DROP" {
		n.drop(t.name+" "+hook, "policy DROP")
		n.reportDrop(skb.p, journey.AtRule, n.typed.added[policyFact{t.fam, t.name, ch.name, ch.policy}])
		return false
	}
	return true
}

func (n *Netns) runChain(t *nfTable, ch *chain, skb *skBuff, hook string) verdict {
	for _, r := range ch.rules {
		if !n.matches(r, skb) {
			continue
		}
		switch v := n.runTarget(t, ch, r, skb, hook); v {
		case verdictContinue:
		case verdictReturn:
			return verdictContinue
		default:
			return v
		}
	}
	return verdictContinue
}

// traceRule records in the packet trace that the iptables rule r modified the packet. If drop is set, it records that
// the rule dropped the packet.
func (n *Netns) traceRule(t *nfTable, ch *chain, r *rule, hook string, drop bool) {
	if n.tracer == nil {
		return
	}
	where := t.name + " " + hook
	text := "-A " + ch.name + " " + r.text
	if drop {
		n.drop(where, text)
	} else {
		n.step(where, text)
	}
}

// reportFiltered notifies the tracer and Queue.OnStop that rule r dropped or rejected the packet.
func (n *Netns) reportFiltered(t *nfTable, ch *chain, r *rule, skb *skBuff, hook string) {
	n.traceRule(t, ch, r, hook, true)
	n.reportDrop(skb.p, journey.AtRule, n.isTypedRule(t, ch, r))
	if n.q.OnStop != nil {
		_, ours := host.FromSpec(t.name, ch.name, r.spec)
		named := r.spec.Src.Prefix.IsValid() || r.spec.Dst.Prefix.IsValid()
		text := "-A " + ch.name + " " + r.text
		end := packet.Filtered{Rule: text, Chain: ch.name, Blocklist: !ours && named}
		if t.name == "filter" && hook == "FORWARD" {
			end.ForwardedFrom = skb.p.Src
		}
		n.q.OnStop(skb.p, end)
	}
}

func (n *Netns) runTarget(t *nfTable, ch *chain, r *rule, skb *skBuff, hook string) verdict {
	switch tg := r.spec.Target.(type) {
	case host.TargetVerdict:
		switch tg.Name {
		case "ACCEPT":
			return verdictAccept
		case "RETURN":
			return verdictReturn
		default:
			n.reportFiltered(t, ch, r, skb, hook)
			return verdictDrop
		}
	case host.TargetJump:
		if r.jump == nil {
			return verdictContinue
		}
		v := n.runChain(t, r.jump, skb, hook)
		if tg.Goto && v == verdictContinue {
			return verdictReturn
		}
		return v
	case host.TargetReject:
		n.reportFiltered(t, ch, r, skb, hook)
		n.reject(skb, tg.With)
		return verdictDrop
	case host.TargetMark:
		skb.p.Mark = skb.p.Mark&^tg.Mask ^ tg.Value
		n.traceRule(t, ch, r, hook, false)
	case host.TargetConnmark:
		if skb.ct == nil {
			return verdictContinue
		}
		switch tg.Op {
		case "set":
			skb.ct.mark = skb.ct.mark&^tg.CTMask ^ tg.Value
		case "save":
			skb.ct.mark = skb.ct.mark&^tg.CTMask ^ skb.p.Mark&tg.NFMask
		default:
			skb.p.Mark = skb.p.Mark&^tg.NFMask ^ skb.ct.mark&tg.CTMask
		}
		n.traceRule(t, ch, r, hook, false)
	case host.TargetNAT:
		n.traceRule(t, ch, r, hook, false)
		if tg.Kind == "DNAT" {
			n.reportDiversion(t, ch, r, skb.p)
		}
		if !n.natTarget(skb, tg) {
			return verdictDrop
		}
		if skb.ct != nil && tg.Kind != "DNAT" {
			skb.ct.foreignSNAT = !strings.HasPrefix(ch.name, host.SetPrefix)
		}
		return verdictAccept
	case host.TargetNotrack:
		if skb.ct == nil {
			skb.state = ctUntracked
			n.reportDiversion(t, ch, r, skb.p)
			n.traceRule(t, ch, r, hook, false)
		}
	}
	return verdictContinue
}

// reject implements the iptables target REJECT: it answers the packet with a TCP reset or an ICMP error. rejectWith is
// the value of the option --reject-with.
func (n *Netns) reject(skb *skBuff, rejectWith string) {
	if rejectWith == "tcp-reset" {
		if skb.p.TCPFlags&packet.RST == 0 {
			if skb.local {
				r := newReset(skb.p)
				n.q.Add(func() { n.deliverToSocket(&skBuff{p: r, family: skb.family, in: n.lo}) })
				return
			}
			n.sendRelated(skb, newReset(skb.p))
		}
		return
	}
	codes := map[string]uint8{
		"icmp-net-unreachable": 0, "icmp-host-unreachable": 1, "icmp-port-unreachable": 3, "icmp-host-prohibited": 10,
		"icmp-admin-prohibited": 13, "icmp-net-prohibited": 9, "icmp-proto-unreachable": 2,
		"icmp6-no-route": 0, "icmp6-adm-prohibited": 1, "icmp6-addr-unreachable": 3, "icmp6-port-unreachable": 4,
	}
	typ := packet.ICMPUnreachable
	if skb.family == ipv6 {
		typ = packet.ICMPv6Unreachable
	}
	n.icmpError(skb, typ, codes[rejectWith])
}

// matches reports whether the packet satisfies every condition of the iptables rule r.
func (n *Netns) matches(r *rule, skb *skBuff) bool {
	s := r.spec
	p := skb.p
	if !s.Src.Contains(p.Src) || !s.Dst.Contains(p.Dst) || !s.Proto.Matches(p.Proto) {
		return false
	}
	if !s.In.Matches(linkName(skb.in)) || !s.Out.Matches(linkName(skb.out)) {
		return false
	}
	for i, m := range s.Matches {
		if !n.match(m, r.sets[i], skb) {
			return false
		}
	}
	return true
}

func linkName(l *Link) string {
	if l == nil {
		return ""
	}
	return l.name
}

func (n *Netns) match(m host.Match, set *ipset, skb *skBuff) bool {
	p := skb.p
	switch m := m.(type) {
	case host.MatchComment, host.MatchNFAcct:
		return true
	case host.MatchStatistic:
		return n.packetRand().Uint32N(host.Certain) < m.Probability
	case host.MatchRecent:
		return n.matchRecent(m, p.Src)
	case host.MatchPorts:
		flagsOK := m.FlagsMask == 0 || (p.TCPFlags&m.FlagsMask == m.Flags) != m.FlagsNot
		return p.Frag != fragLater && portOK(m.Src, p.SrcPort) && portOK(m.Dst, p.DstPort) && flagsOK
	case host.MatchMultiport:
		hit := false
		for _, r := range m.Ports {
			srcHit := m.Side != "dports" && r.Contains(p.SrcPort)
			dstHit := m.Side != "sports" && r.Contains(p.DstPort)
			hit = hit || srcHit || dstHit
		}
		return p.Frag != fragLater && hit != m.Not
	case host.MatchSet:
		return set.contains(p, m.Dirs) != m.Not
	case host.MatchMark:
		v := p.Mark
		if m.Conn {
			if skb.ct == nil {
				return false
			}
			v = skb.ct.mark
		}
		return (v&m.Mask == m.Value) != m.Not
	case host.MatchMAC:
		return skb.in != nil && skb.in != n.lo && (packet.MAC(m.MAC) == p.EthSrc) != m.Not
	case host.MatchConntrack:
		return n.matchConntrack(m, skb)
	case host.MatchAddrType:
		return n.matchAddrType(m, skb)
	}
	if i, ok := host.ICMP(m); ok {
		return (p.ICMPType == i.Type && (i.Code < 0 || int(p.ICMPCode) == i.Code)) != i.Not
	}
	panic(fmt.Sprintf("match %T: the parser knows it, the model does not", m))
}

func portOK(r host.PortRange, port uint16) bool { return !r.Set || r.Contains(port) != r.Not }

func (n *Netns) matchConntrack(m host.MatchConntrack, skb *skBuff) bool {
	if m.States != 0 {
		s := skb.state
		if s == 0 {
			s = ctInvalid // in table raw, where a packet is not tracked yet (xt_conntrack.c)
		}
		if e := skb.ct; e != nil {
			if e.srcNAT {
				s |= host.CTSNAT
			}
			if e.dstNAT {
				s |= host.CTDNAT
			}
		}
		if (m.States&s != 0) == m.StatesNot {
			return false
		}
	}
	e := skb.ct
	if e == nil {
		// Without a conntrack entry, only conditions on the state can match.
		return m.Dir == "" && m.Proto.Num == 0 && !m.OrigSrc.Prefix.IsValid() && !m.OrigDst.Prefix.IsValid() &&
			!m.ReplySrc.Prefix.IsValid() && !m.ReplyDst.Prefix.IsValid() && !m.OrigSPort.Set && !m.OrigDPort.Set
	}
	if m.Dir != "" && (m.Dir == "REPLY") != skb.reply {
		return false
	}
	return m.Proto.Matches(e.orig.proto) && m.OrigSrc.Contains(e.orig.src) && m.OrigDst.Contains(e.orig.dst) &&
		m.ReplySrc.Contains(e.reply.src) && m.ReplyDst.Contains(e.reply.dst) &&
		portOK(m.OrigSPort, e.orig.sport) && portOK(m.OrigDPort, e.orig.dport)
}

func (n *Netns) matchAddrType(m host.MatchAddrType, skb *skBuff) bool {
	var on *Link
	switch {
	case m.LimitIn:
		on = skb.in
	case m.LimitOut:
		on = skb.out
	}
	if m.Src != "" && (n.addrType(skb.p.Src, on) == m.Src) == m.SrcNot {
		return false
	}
	return m.Dst == "" || (n.addrType(skb.p.Dst, on) == m.Dst) != m.DstNot
}
