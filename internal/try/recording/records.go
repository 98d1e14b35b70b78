package recording

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/lib/escape"
)

// recordKey is the key by which flow log records are grouped and counted, in one flowrecord.Count for each key. Records
// have the same key if they come from the same node, and agree in client, server, port and the other fields of
// flowrecord.Edge.
type recordKey struct {
	flowrecord.Edge
	node string
}

// readRecord parses one JSON line that describes a connection, and counts the connection in r.records. The line comes
// from the flow log of a node's agent, or from towtank observe --json. The line is not counted if its node is only the
// gateway for an egress IP, because the client's node has its own record of the connection.
func (r *parser) readRecord(data []byte) error {
	var line flowrecord.Record
	if err := json.Unmarshal(data, &line); err != nil {
		return err
	}
	if line.Time.IsZero() {
		return errors.New("time: is required")
	}
	r.markRecording(line.Node, line.Time)
	if line.EgressIP.IsValid() && !line.Client.IsPod() {
		return nil // the connection only leaves through this node, and the client's node has its own record
	}
	key := recordKey{line.Counted(), line.Node}
	if r.records[key] == nil {
		if err := checkEdge(key.Edge); err != nil {
			return err
		}
		r.records[key] = &flowrecord.Count{Edge: key.Edge, Node: line.Node}
		r.recordOrder = append(r.recordOrder, r.records[key])
	}
	r.records[key].Add(1, line.Time, line.Time)
	for _, e := range []flowrecord.End{line.Client, line.Server} {
		if e.IsPod() && e.Node != "" { // towtank observe prints one line for both nodes
			r.markRecording(e.Node, line.Time)
		}
	}
	return nil
}

// readLoss reads a JSON line that reports missing records. If the line gives a reason why the recording is partial,
// readLoss adds the reason to r.Gaps. Otherwise it adds the number of lost records to the count of the line's node.
func (r *parser) readLoss(data []byte) error {
	var line flowrecord.Loss
	if err := json.Unmarshal(data, &line); err != nil {
		return err
	}
	if line.Partial != "" {
		gap := fmt.Sprintf("%.200s", escape.Line(line.Partial))
		if line.Node != "" {
			gap = "node " + escape.Word(line.Node) + ": " + gap
		}
		if !slices.Contains(r.Gaps, gap) {
			r.Gaps = append(r.Gaps, gap)
		}
		return nil
	}
	r.node(line.Node).Lost += line.Lost
	return nil
}

// joinRecords merges the flow log records of all nodes into r.Connections. The records do not include the Pod CIDRs, so
// joinRecords adds the /16 or /48 around each known Pod address to r.PodNetworks. Otherwise a Pod on a node without
// records would look like an outside host.
func (r *parser) joinRecords() {
	type holder struct {
		flowrecord.End
		first, last time.Time
	}
	holders := map[netip.Addr][]holder{}
	var counts []flowrecord.Count
	for _, c := range r.recordOrder {
		counts = append(counts, *c)
		if c.Service == flowrecord.APIService && c.Server.Address.IsValid() {
			r.APIServer = append(r.APIServer, netip.AddrPortFrom(c.Server.Address, c.Port))
		}
		for _, e := range []flowrecord.End{c.Client, c.Server} {
			if e.IsPod() || e.IsNode() {
				holders[e.Address] = append(holders[e.Address], holder{e, c.First, c.Last})
			}
			near := assumedPodNetwork(e.Address)
			if e.IsPod() && near.IsValid() && !slices.Contains(r.PodNetworks, near) {
				r.PodNetworks = append(r.PodNetworks, near)
			}
		}
	}
	r.Connections = append(r.Connections, flowrecord.Join(counts, func(a netip.Addr, at time.Time) flowrecord.End {
		for _, h := range holders[a] {
			if h.IsNode() || (!at.Before(h.first) && !at.After(h.last)) {
				return h.End
			}
		}
		return flowrecord.End{}
	})...)
}

// assumedPodNetwork returns the /16 that contains the given address, or the /48 for IPv6. These are the usual sizes of
// a cluster's Pod network.
func assumedPodNetwork(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, 48).Masked()
	}
	return netip.PrefixFrom(a, 16).Masked()
}
