//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"towtank/agent/pipeline"
	"towtank/agent/unit"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// maxHash is the number of dp_hash values that the agent's select groups can distinguish.
const maxHash = 256

// traceTables runs ofproto/trace for the captured frame s, the first packet of a connection. It returns trace lines for
// the OpenFlow flows that the packet matches. It returns nothing unless the frame was captured where it enters this
// node's bridge.
//
// nextFrames holds the subsequent captures of the same packet. The result consumed is true if the packet entered the
// bridge and was not captured again.
func (m *machine) traceTables(
	s capturedFrame, nextFrames []capturedFrame,
) (lines []runner.TraceLine, consumed bool) {
	port := m.entryFields(s)
	if port == "" {
		return nil, false
	}
	consumed = len(nextFrames) == 0
	// ofproto/trace cannot compute the datapath's hash. Find one that selects the real packet's endpoint.
	var first bridgeTrace
	for hash := 1; hash <= maxHash; hash++ {
		flow := fmt.Sprintf("%s,dp_hash=%d,%s", port, hash, flowFields(s.inner))
		text, err := m.ovs.Call("ofproto/trace", bridge, flow)
		if err != nil {
			return []runner.TraceLine{observedLine(m.name, "ofproto/trace", err.Error())}, consumed
		}
		p := parseTrace(text)
		if hash == 1 {
			first = p
		}
		matchesCapture := (consumed && !p.outputs) || (!consumed && p.to == nextFrames[0].inner.Dst)
		if !p.balanced || matchesCapture {
			return m.traceLines(p), consumed
		}
	}
	return m.traceLines(first), consumed
}

// entryFields returns the ofproto/trace fields (input port and tunnel addresses) with which frame s enters the bridge.
// It returns "" if s was not captured at an entry to the bridge.
func (m *machine) entryFields(s capturedFrame) string {
	if !m.ovs.Running() {
		return ""
	}
	kind, err := m.exec(fmt.Sprintf("ovs-vsctl iface-to-br %[1]q && ovs-vsctl get interface %[1]q type", s.device))
	switch words := strings.Fields(kind); {
	case err == nil && words[0] == bridge && s.sent == (words[1] == "internal"):
		return fmt.Sprintf("in_port=%q", s.device)
	case s.sent || s.inner == s.outer || s.device != uplinkDevice():
		return ""
	case s.outer.Dst.Is6():
		return fmt.Sprintf("in_port=tun0,tun_ipv6_src=%s,tun_ipv6_dst=%s", s.outer.Src, s.outer.Dst)
	}
	return fmt.Sprintf("in_port=tun0,tun_src=%s,tun_dst=%s", s.outer.Src, s.outer.Dst)
}

// uplinkDevice returns the name of the device that connects a node to the fabric.
func uplinkDevice() string {
	if onKernel() {
		return uplink
	}
	return physical
}

// flowFields describes the headers of packet p in the flow syntax of ovs-ofctl, as input for ofproto/trace. The raw
// frame is not used as input, because ofproto/trace would then execute learn actions.
func flowFields(p *packet.Packet) string {
	family := "ip"
	prefix := "nw"
	icmp := "icmp"
	if p.Dst.Is6() {
		family = "ipv6"
		prefix = "ipv6"
		icmp = "icmpv6"
	}
	text := fmt.Sprintf("dl_src=%s,dl_dst=%s,%s,nw_proto=%d,nw_ttl=%d,%s_src=%s,%[6]s_dst=%[8]s", p.EthSrc, p.EthDst,
		family, p.Proto, p.TTL, prefix, p.Src, p.Dst)
	switch p.Proto {
	case packet.ProtoICMP, packet.ProtoICMPv6:
		return text + fmt.Sprintf(",%s_type=%d", icmp, p.ICMPType)
	case packet.ProtoTCP:
		text += ",tcp_flags=syn"
	}
	return text + fmt.Sprintf(",%s_src=%d,%[1]s_dst=%[3]d", packet.ProtoName(p.Proto), p.SrcPort, p.DstPort)
}

// bridgeTrace is the parsed output of ofproto/trace, which shows the path of a packet through a bridge.
type bridgeTrace struct {
	flows []matchedFlow
	// balanced is set if a group chose a bucket, and outputs if the packet is sent to a port.
	balanced, outputs bool
	// to is the destination after NAT.
	to netip.Addr
}

// matchedFlow is a flow that the packet of a bridgeTrace matched.
type matchedFlow struct {
	table   uint8
	match   string
	cookie  uint64
	actions []string
}

var (
	tracedFlow        = regexp.MustCompile(`^( *(\d+)\. )(.*?)(?:, cookie 0x([0-9a-f]+))?$`)
	tracedDestination = regexp.MustCompile(`^Final flow: .*,(?:nw|ipv6)_dst=([^,]+)`)
	tracedComment     = regexp.MustCompile(`^(->|>>|nat\b|bucket \d+)`)
)

// parseTrace reads the output of ofproto/trace. The actions of a flow begin in the same column as its match:
//
//  30. ip, priority 200, cookie 0x177f8cc7eaf4d6f
//     resubmit(,31)
//  31. No match.
//     drop
//     resubmit(,33)
func parseTrace(text string) (p bridgeTrace) {
	inColumn := map[int]int{} // index in p.flows of the latest flow, by the column in which its match starts
	for line := range strings.SplitSeq(text, "\n") {
		if found := tracedDestination.FindStringSubmatch(line); found != nil {
			p.to, _ = netip.ParseAddr(found[1])
		}
		if found := tracedFlow.FindStringSubmatch(line); found != nil {
			column := len(found[1])
			delete(inColumn, column)
			if !strings.HasPrefix(found[3], "No match") {
				table, _ := strconv.ParseUint(found[2], 10, 8)
				cookie, _ := strconv.ParseUint(found[4], 16, 64)
				inColumn[column] = len(p.flows)
				p.flows = append(p.flows, matchedFlow{table: uint8(table), match: found[3], cookie: cookie})
			}
			continue
		}
		action := strings.TrimLeft(line, " ")
		if action == "" {
			clear(inColumn)
		}
		i, isAction := inColumn[len(line)-len(action)]
		if !isAction || tracedComment.MatchString(action) {
			continue
		}
		f := &p.flows[i]
		// The actions inside ct() are printed again, one by one.
		if n := len(f.actions); n == 0 || !strings.HasPrefix(f.actions[n-1], "ct(") {
			f.actions = append(f.actions, action)
		}
		p.balanced = p.balanced || strings.HasPrefix(action, "group:")
		p.outputs = p.outputs || strings.HasPrefix(action, "output:") || action == "IN_PORT"
	}
	return p
}

// traceLines returns one trace line for each OpenFlow flow that the packet of trace p matched. A line names the
// Kubernetes object that owns the flow, if known. Table-miss flows that only go to another table are omitted.
func (m *machine) traceLines(p bridgeTrace) (lines []runner.TraceLine) {
	owners := map[uint64]string{}
	units, _ := m.store() // without the agent, the flows have no owners
	for _, u := range units {
		if len(u.About) > 0 {
			owners[unit.CookieOf(u.Name)] = u.About[0]
		}
	}
	for _, f := range p.flows {
		if f.match == "priority 0" && len(f.actions) == 1 && strings.HasPrefix(f.actions[0], "goto_table:") {
			continue
		}
		line := observedLine(m.name, fmt.Sprintf("table %d %s", f.table, pipeline.TableName(f.table)),
			f.match+" actions="+strings.Join(f.actions, ","))
		line.Owner = owners[f.cookie]
		lines = append(lines, line)
	}
	return lines
}
