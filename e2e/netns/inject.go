//go:build linux

package netns

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/ovsdb"
	"towtank/e2e/machine/space"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// Inject builds one raw packet from the given fields, and sends it from a Pod. The result tells whether the packet left
// the switch, and which existing neighbour entries changed on any node, external host or Pod. Inject asks ofproto/trace
// whether the packet leaves, because a capture on the output port could not tell it from other packets.
func (c *cluster) Inject(from runner.Machine, fields []sim.Field) (sim.Injected, error) {
	var out sim.Injected
	src, err := c.source(from)
	if err != nil {
		return out, err
	}
	if src.space == nil {
		return out, fmt.Errorf("%s does not run", src.name)
	}
	if src.pod == "" {
		return out, fmt.Errorf("%s: raw packets are sent by Pods", src.name)
	}
	sender, err := src.rawSender()
	if err != nil {
		return out, err
	}
	p, err := sim.RawPacket(sender, fields)
	if err != nil {
		return out, err
	}
	frame, err := packet.Marshal(p)
	if err != nil {
		return out, err
	}
	in, err := src.m.portOf(src)
	if err != nil {
		return out, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	text, err := src.m.ovs.Call("ofproto/trace", bridge, "in_port="+in, hex.EncodeToString(frame))
	if err != nil {
		return out, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	// The trace has one section for each pass through conntrack, and the last section decides where the packet goes.
	// Its datapath actions are also "drop" when the packet goes into a tunnel.
	last := text[strings.LastIndex(text, "bridge("):]
	_, actions, _ := strings.Cut(last, "Datapath actions: ")
	toAgent := strings.Contains(actions, "controller(")
	out.Left = (!strings.HasPrefix(actions, "drop") && !toAgent) || strings.Contains(last, "output port is ")
	before := c.neighbours()
	if err := src.space.Peer.Transmit(uplink, frame); err != nil {
		return out, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	if err := c.fabric.Sync(); err != nil {
		return out, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	after := c.neighbours()
	for _, k := range slices.Sorted(maps.Keys(after)) {
		if old, known := before[k]; known && old != after[k] {
			out.Changed = append(out.Changed, k+" "+after[k])
		}
	}
	return out, nil
}

// rawSender returns the Pod's MAC address, IP addresses and gateway in the form that sim.RawPacket needs. In the
// result, every neighbour resolves to the gateway's MAC address.
func (s *source) rawSender() (sim.RawSender, error) {
	mac, err := s.mac()
	if err != nil {
		return sim.RawSender{}, err
	}
	return sim.RawSender{
		MAC: mac, Addr: s.addr, Gateway: s.m.describe().Gateway,
		Neighbour: func(netip.Addr) (packet.MAC, bool) {
			gateway, err := s.m.gatewayMAC()
			if err != nil {
				return packet.MAC{}, false
			}
			to, err := packet.ParseMAC(gateway)
			return to, err == nil
		},
	}, nil
}

func (s *source) mac() (packet.MAC, error) {
	text, err := s.space.Run("ip", "-o", "link", "show", uplink)
	if err != nil {
		return packet.MAC{}, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	_, after, _ := strings.Cut(text, "link/ether ")
	mac, _, _ := strings.Cut(after, " ")
	return packet.ParseMAC(mac)
}

// neighbours returns the MAC addresses in the neighbour tables of all nodes, external hosts and sandboxes. Each key is
// "NAME IP", where NAME identifies the machine or sandbox.
func (c *cluster) neighbours() map[string]string {
	out := map[string]string{}
	note := func(name string, s *space.Space) {
		if s == nil {
			return
		}
		text, err := s.Run("ip", "neigh", "show")
		if err != nil {
			return
		}
		for l := range strings.SplitSeq(text, "\n") {
			if f := strings.Fields(l); len(f) > 4 && f[3] == "lladdr" {
				out[name+" "+f[0]] = f[4]
			}
		}
	}
	for _, m := range c.nodes() {
		note(m.name, m.netns())
	}
	for _, x := range c.externals {
		note(x.name, x.space)
	}
	for _, s := range c.containers.sandboxes() {
		note(s.ID, s.Net.spaceIfReady())
	}
	return out
}

// gatewayMAC returns the MAC address of the node's gateway port, taken from the desired state that the agent reports.
func (m *machine) gatewayMAC() (string, error) {
	units, err := m.store()
	if err != nil {
		return "", err
	}
	for _, u := range units {
		for _, o := range u.Objects {
			if o.Kind != datapath.KindPort {
				continue
			}
			if p, err := ovsdb.ParsePort(o.Text); err == nil && p.Role() == ovsdb.RoleGateway {
				return p.MAC(), nil
			}
		}
	}
	return "", errors.New("there is no gateway port")
}

// portOf returns the OpenFlow port number of a Pod. It takes the number from the in_port match of one of the Pod's
// installed flows.
func (m *machine) portOf(s *source) (string, error) {
	units, err := m.store()
	if err != nil {
		return "", err
	}
	for _, u := range units {
		if !slices.Contains(u.About, "pod/"+s.pod) {
			continue
		}
		for _, o := range u.Objects {
			if _, after, ok := strings.Cut(o.Text, "in_port="); ok && o.Known {
				port, _, _ := strings.Cut(after, ",")
				return strings.Fields(port)[0], nil
			}
		}
	}
	return "", fmt.Errorf("the port of %s is not known", s.pod)
}
