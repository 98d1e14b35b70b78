//go:build linux

package linux

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath/host"
)

// If a table contains even one native nftables rule, iptables-save prints only a comment for that table. This file
// reads such a table chain by chain. If a built-in chain itself contains a native rule, our jump rules in that chain
// are read over netlink.

var incompatibleTable = regexp.MustCompile("(?m)^# Table `(\\w+)' is incompatible")

// chainRef identifies an iptables chain by its table and name.
type chainRef struct{ table, chain string }

// saveText runs the command program+"-save", such as iptables-save, and returns the output.
//
// iptables-save omits a table that contains native nftables rules. If Towtank uses such a table, saveText reads the
// table chain by chain, and appends it to the output (see saveChains). Some built-in chains may be readable only over
// netlink. The returned map gives the nftables handles of the rules in each of these chains.
func saveText(f host.Family, program string, args ...string) (text string, handles map[chainRef][]uint64, err error) {
	if text, err = runCommand("", program+"-save", args...); err != nil {
		return "", nil, err
	}
	handles = map[chainRef][]uint64{}
	for _, m := range incompatibleTable.FindAllStringSubmatch(text, -1) {
		if !slices.Contains(host.Tables, m[1]) {
			continue
		}
		more, err := saveChains(f, program, m[1], handles)
		if err != nil {
			return "", nil, fmt.Errorf("table %s of %s has native nftables rules: %w", m[1], program, err)
		}
		text += more
	}
	return text, handles, nil
}

// saveChains reads a table that iptables-save cannot print, one chain at a time. It returns the built-in chains,
// Towtank's chains and Antrea's chains in the format of iptables-save.
//
// If the given iptables program cannot read a built-in chain, saveChains reads that chain over netlink. It then stores
// the nftables handles of the chain's rules in handlesByChain.
func saveChains(f host.Family, program, table string, handlesByChain map[chainRef][]uint64) (string, error) {
	chains, err := nftList(f, unix.NFT_MSG_GETCHAIN)
	if err != nil {
		return "", err
	}
	var names, rules strings.Builder
	for _, c := range chains {
		at := chainRef{nftText(c[unix.NFTA_CHAIN_TABLE]), nftText(c[unix.NFTA_CHAIN_NAME])}
		builtin := slices.Contains(host.BuiltinChains(table), at.chain)
		oursOrAntreas := strings.HasPrefix(at.chain, host.SetPrefix) || strings.HasPrefix(at.chain, host.AntreaPrefix)
		if at.table != table || (!builtin && !oursOrAntreas) {
			continue
		}
		text, err := runCommand("", program, "-t", table, "-S", at.chain)
		if err != nil && builtin {
			text, handlesByChain[at], err = saveJumps(f, at)
		}
		if err != nil {
			return "", err
		}
		names.WriteString(":" + at.chain + " - [0:0]\n")
		rules.WriteString(text)
	}
	return "*" + table + "\n" + names.String() + rules.String() + "COMMIT\n", nil
}

// saveJumps reads an iptables chain over netlink, for chains that iptables itself cannot read. For each rule, it
// returns a line in the format of iptables-save, and the nftables handle. Towtank's rules are printed in full, and
// other programs' rules get the placeholder text "handle N". saveJumps fails if one of Towtank's rules is not a plain
// jump to a chain.
func saveJumps(f host.Family, at chainRef) (text string, handles []uint64, err error) {
	rules, err := nftList(f, unix.NFT_MSG_GETRULE, at.attributes()...)
	if err != nil {
		return "", nil, err
	}
	for _, r := range rules {
		if len(r[unix.NFTA_RULE_HANDLE]) != 8 {
			return "", nil, fmt.Errorf("chain %s: a rule has no handle", at.chain)
		}
		handle := binary.BigEndian.Uint64(r[unix.NFTA_RULE_HANDLE])
		comment, to, more := readJump(r[unix.NFTA_RULE_EXPRESSIONS])
		rule := fmt.Sprint("handle ", handle)
		if _, ours := host.PriorityOf(comment); ours {
			if more || to == "" {
				return "", nil, fmt.Errorf("chain %s: the rule with handle %d cannot be read", at.chain, handle)
			}
			rule = "-m comment --comment " + comment + " -j " + to
		}
		text += "-A " + at.chain + " " + rule + "\n"
		handles = append(handles, handle)
	}
	return text, handles, nil
}

// readJump parses the expressions of an nftables rule, and returns the rule's comment and the chain that the rule jumps
// to. The flag unsupported is true if the expressions cannot be parsed, or if they include anything other than a
// comment, a counter or an immediate verdict.
func readJump(expressions []byte) (comment, target string, unsupported bool) {
	inside := func(b []byte, path ...uint16) []byte {
		for _, attr := range path {
			all, _ := parseAttributes(b) // treat malformed attributes as missing
			b = all[attr]
		}
		return b
	}
	list, err := nl.ParseRouteAttr(expressions)
	for _, e := range list {
		name := nftText(inside(e.Value, unix.NFTA_EXPR_NAME))
		data := inside(e.Value, unix.NFTA_EXPR_DATA)
		switch {
		case name == "counter":
		case name == "match" && nftText(inside(data, unix.NFTA_MATCH_NAME)) == "comment":
			comment = nftText(inside(data, unix.NFTA_MATCH_INFO))
		case name == "immediate":
			target = nftText(inside(data, unix.NFTA_IMMEDIATE_DATA, unix.NFTA_DATA_VERDICT, unix.NFTA_VERDICT_CHAIN))
		default:
			unsupported = true
		}
	}
	return comment, target, unsupported || err != nil
}

// deleteByHandle returns the netlink message that deletes the nftables rule with the given handle from a chain.
func deleteByHandle(f host.Family, at chainRef, handle uint64) []byte {
	m := nftMessage(unix.NFT_MSG_DELRULE,
		append(at.attributes(), nl.NewRtAttr(unix.NFTA_RULE_HANDLE, binary.BigEndian.AppendUint64(nil, handle)))...)
	m[unix.SizeofNlMsghdr] = nftFamily(f)
	return m
}

// attributes returns the netlink attributes that identify the table and the chain in an nftables rule message.
func (at chainRef) attributes() []*nl.RtAttr {
	return []*nl.RtAttr{nl.NewRtAttr(unix.NFTA_RULE_TABLE, nl.ZeroTerminated(at.table)),
		nl.NewRtAttr(unix.NFTA_RULE_CHAIN, nl.ZeroTerminated(at.chain))}
}

// nftList lists nftables chains or rules over netlink. It sends a dump request of type msgType, such as
// NFT_MSG_GETCHAIN, with the given filter attributes. For each chain or rule, it returns a map from attribute type to
// value.
func nftList(f host.Family, msgType int, filter ...*nl.RtAttr) (list []map[uint16][]byte, err error) {
	var messages [][]byte
	err = retryInterruptedDump(func() (err error) {
		req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|msgType, unix.NLM_F_DUMP)
		req.AddData(&nl.Nfgenmsg{NfgenFamily: nftFamily(f), Version: unix.NFNETLINK_V0})
		for _, a := range filter {
			req.AddData(a)
		}
		messages, err = req.Execute(unix.NETLINK_NETFILTER, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, m := range messages {
		all, err := parseAttributes(m[nl.SizeofNfgenmsg:])
		if err != nil {
			return nil, err
		}
		list = append(list, all)
	}
	return list, nil
}

func nftFamily(f host.Family) uint8 {
	if f == host.V6 {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

func nftText(b []byte) string {
	b, _, _ = bytes.Cut(b, []byte{0})
	return string(b)
}
