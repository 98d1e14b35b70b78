//go:build linux

package netns

import (
	"fmt"
	"io"
	"net"
	"time"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/invariant/node"
)

// switchDump holds the flows, groups, meters and ports of a bridge, read directly from Open vSwitch.
type switchDump struct {
	flows  []openflow.FlowEntry
	groups []openflow.GroupEntry
	meters []*openflow.Meter
	ports  []openflow.PortInfo
}

// dumpTimeout limits the time for reading a switch.
const dumpTimeout = 10 * time.Second

// dumpSwitch reads the integration bridge.
func (m *machine) dumpSwitch() (*switchDump, error) {
	d, err := readSwitch(m.ovs.OpenFlow(bridge))
	if err != nil {
		return nil, fmt.Errorf("node %s: reading %s: %w", m.name, bridge, err)
	}
	return d, nil
}

func readSwitch(socket string) (*switchDump, error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(dumpTimeout)); err != nil {
		return nil, err
	}
	request := openflow.AppendHello(nil, 1)
	request = openflow.AppendFlowDumpRequest(request, 2)
	request = openflow.AppendGroupDescRequest(request, 3)
	request = openflow.AppendMeterConfigRequest(request, 4)
	request = openflow.AppendPortDescRequest(request, 5)
	request = openflow.AppendBarrierRequest(request, 6)
	if _, err := conn.Write(request); err != nil {
		return nil, err
	}
	d := &switchDump{}
	for {
		b := make([]byte, 8)
		if _, err := io.ReadFull(conn, b); err != nil {
			return nil, err
		}
		h, err := openflow.DecodeHeader(b)
		if err != nil {
			return nil, err
		}
		b = append(b, make([]byte, int(h.Length)-len(b))...)
		if _, err := io.ReadFull(conn, b[8:]); err != nil {
			return nil, err
		}
		_, msg, err := openflow.Decode(b)
		if err != nil {
			return nil, err
		}
		switch t := msg.(type) {
		case openflow.FlowStats:
			d.flows = append(d.flows, t.Flows...)
		case openflow.GroupDesc:
			d.groups = append(d.groups, t.Groups...)
		case openflow.MeterConfig:
			d.meters = append(d.meters, t.Meters...)
		case openflow.PortDesc:
			d.ports = append(d.ports, t.Ports...)
		case *openflow.Error:
			return nil, t
		case openflow.BarrierReply:
			return d, nil
		}
	}
}

// isLearned reports whether f is in the session affinity table, whose flows the switch adds with learn actions.
func isLearned(f *openflow.Flow) bool { return f.Table() == pipeline.TableAffinity }

// ours returns Towtank's objects on the switch: all groups and meters, and the flows with Towtank's cookie. Flows that
// the switch has learned for session affinity are left out. The second result describes the flows and groups of Towtank
// that could not be decoded.
func (d *switchDump) ours() (objs []datapath.Object, undecodable []string) {
	for _, e := range d.flows {
		switch {
		case !openflow.OurCookie(e.Cookie):
		case e.Err != nil:
			undecodable = append(undecodable, fmt.Sprintf("flow with cookie %#x: %v", e.Cookie, e.Err))
		case !isLearned(e.Flow):
			objs = append(objs, e.Flow)
		}
	}
	for _, e := range d.groups {
		if e.Err != nil {
			undecodable = append(undecodable, fmt.Sprintf("group %d: %v", e.ID, e.Err))
		} else {
			objs = append(objs, e.Group)
		}
	}
	for _, m := range d.meters {
		objs = append(objs, m)
	}
	return objs, undecodable
}

// foreign returns the flows without Towtank's cookie as text. Flows that the switch has learned for session affinity
// are left out.
func (d *switchDump) foreign() (out []string) {
	for _, e := range d.flows {
		switch {
		case openflow.OurCookie(e.Cookie):
		case e.Err != nil:
			out = append(out, fmt.Sprintf("flow with cookie %#x: %v", e.Cookie, e.Err))
		case !isLearned(e.Flow):
			out = append(out, "flow "+e.Flow.String())
		}
	}
	return out
}

// dangling describes each flow and group in objs that has a dangling reference. Such a reference names a group or meter
// that is not in objs, or a port that the dumped switch does not have.
func (d *switchDump) dangling(objs []datapath.Object) []string {
	ports := map[uint32]bool{}
	for _, p := range d.ports {
		ports[p.Number] = true
	}
	return node.Dangling(objs, ports)
}

func objectText(o datapath.Object) string { return string(o.Kind()) + " " + o.String() }
