//go:build linux

package netns

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath/jsonrpc"
	"towtank/datapath/ovsdb/database"
)

// hostText returns the node's OVS ports, links, addresses, routes, rules, iptables rules, ipsets and nftables tables,
// one per line. A line "@KIND" gives the kind of the lines that follow. It starts as few programs as possible, because
// starting them is much of the cost of a short scenario.
func (m *machine) hostText() (string, error) {
	s := m.netns()
	if s == nil {
		return "", fmt.Errorf("node %s is off", m.name)
	}
	ports, err := m.portsText()
	if err != nil {
		return "", fmt.Errorf("the ports of Open vSwitch: %w", err)
	}
	ip, err := s.Filter("link\naddr\nroute show table all\nrule\n", "ip", "-oneline", "-batch", "-")
	if err != nil {
		return "", err
	}
	text := "@ovsport\n" + ports + withKinds(ip)
	for _, part := range [][]string{
		{"rule6", "ip", "-6", "rule"}, {"iptables", "iptables-save"}, {"ip6tables", "ip6tables-save"},
		{"ipset", "ipset", "save"},
	} {
		out, err := s.Run(part[1:]...)
		if err != nil {
			return "", err
		}
		text += "@" + part[0] + "\n" + out
	}
	err = s.Do(func() error {
		tables, err := nftTables()
		text += "@nft\n" + tables
		return err
	})
	return text, err
}

// nftFamilies has the names that nft gives to the families of tables.
var nftFamilies = map[byte]string{
	unix.NFPROTO_INET:   "inet",
	unix.NFPROTO_IPV4:   "ip",
	unix.NFPROTO_ARP:    "arp",
	unix.NFPROTO_NETDEV: "netdev",
	unix.NFPROTO_BRIDGE: "bridge",
	unix.NFPROTO_IPV6:   "ip6",
}

// nftTables returns what "nft list tables" prints in the calling thread's namespace. That program is slow to start.
func nftTables() (string, error) {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, unix.NLM_F_DUMP)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_UNSPEC, Version: unix.NFNETLINK_V0})
	messages, err := req.Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil { // an interrupted dump means that the agent is writing, and betweenWrites then reads again
		return "", fmt.Errorf("listing the tables of nftables: %w", err)
	}
	var text strings.Builder
	for _, message := range messages {
		attributes, err := nl.ParseRouteAttrAsMap(message[nl.SizeofNfgenmsg:])
		if err != nil {
			return "", err
		}
		name := unix.ByteSliceToString(attributes[unix.NFTA_TABLE_NAME].Value)
		fmt.Fprintln(&text, "table", nftFamilies[nl.DeserializeNfgenmsg(message).NfgenFamily], name)
	}
	return text.String(), nil
}

// These patterns classify the output lines of ip -oneline. Any other line is an IPv4 or IPv6 route.
var (
	linkLine    = regexp.MustCompile(`^\d+: \S+: <`)
	addressLine = regexp.MustCompile(`^\d+: \S+\s+inet6? `)
	ruleLine    = regexp.MustCompile(`^\d+:\t`)
)

// withKinds labels the output of ip -oneline. Before each line, it inserts "@link", "@address", "@rule" or "@route" on
// a line of its own.
func withKinds(out string) string {
	var text strings.Builder
	for line := range strings.Lines(out) {
		kind := "route"
		switch {
		case linkLine.MatchString(line):
			kind = "link"
		case addressLine.MatchString(line):
			kind = "address"
		case ruleLine.MatchString(line):
			kind = "rule"
		}
		text.WriteString("@" + kind + "\n" + line)
	}
	return text.String()
}

// portsText returns a line "NAME,KEY=VALUE …" for each port of Open vSwitch, with its external IDs.
func (m *machine) portsText() (string, error) {
	conn, err := net.Dial("unix", m.ovs.Database())
	if err != nil {
		return "", err
	}
	rpc := jsonrpc.New(conn, nil)
	defer rpc.Close()
	raw, err := rpc.Call("transact", []any{database.Name, map[string]any{
		"op": "select", "table": "Port", "where": []any{}, "columns": []string{"name", "external_ids"},
	}})
	if err != nil {
		return "", err
	}
	var results []struct {
		Rows []struct {
			Name string
			IDs  [2]json.RawMessage `json:"external_ids"` // "map", and the pairs (RFC 7047, section 5.1)
		}
	}
	if err := json.Unmarshal(raw, &results); err != nil || len(results) != 1 || len(results[0].Rows) == 0 {
		return "", errors.Join(fmt.Errorf("unexpected answer %s", raw), err) // each bridge has at least its own port
	}
	var text strings.Builder
	for _, row := range results[0].Rows {
		var pairs [][2]string
		if err := json.Unmarshal(row.IDs[1], &pairs); err != nil {
			return "", err
		}
		text.WriteString(row.Name + ",")
		for _, pair := range pairs {
			text.WriteString(pair[0] + "=" + pair[1] + " ")
		}
		text.WriteString("\n")
	}
	return text.String(), nil
}
