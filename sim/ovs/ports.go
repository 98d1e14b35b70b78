package ovs

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/sim/packet"
)

// PortState is the current state of a bridge port. The switch owns it; callers must not modify it.
type PortState struct {
	Name          string
	OFPort        uint32 // 0 while the port has no number
	Type          string
	Up            bool
	Port          *ovsdb.Port // nil for the local port
	MAC           packet.MAC
	late          bool // Config.Late is delaying the port's number
	deviceMissing bool // the host has no such network device
}

// IsTunnel reports whether the port encapsulates the frames that it sends.
func (p *PortState) IsTunnel() bool {
	switch p.Type {
	case "geneve", "vxlan", "gre", "stt":
		return true
	}
	return false
}

// maxAutoPort is the largest port number that OVS assigns automatically.
const maxAutoPort = 32767

// ApplyPorts adds, updates and deletes ports in OVSDB, and returns a result for each op. A new port normally gets its
// OpenFlow port number immediately. It gets the number from its ofport_request or from Config.Numbers if that number is
// free, or else the lowest free and unreserved number. The number of a deleted port is therefore soon reused.
func (s *Switch) ApplyPorts(ops []datapath.Op) []datapath.OpResult {
	s.Tick()
	res := make([]datapath.OpResult, len(ops))
	for i, op := range ops {
		if err := s.applyPort(op); err != nil {
			res[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", op.Key(), err)}
		}
	}
	return res
}

func (s *Switch) applyPort(op datapath.Op) error {
	name := op.Key().Name
	if name == s.cfg.Name {
		return errors.New("the local port cannot be changed")
	}
	st := s.ports[name]
	if op.Delete() {
		if st == nil {
			return nil
		}
		s.releaseOFPort(st)
		delete(s.ports, name)
		s.sortedPorts = slices.DeleteFunc(s.sortedPorts, func(other *PortState) bool { return other == st })
		return nil
	}
	p, ok := op.New.(*ovsdb.Port)
	if !ok {
		return fmt.Errorf("not a port but %T", op.New)
	}
	if st != nil {
		requested := uint32(p.OFPortRequest())
		wantsOtherNumber := st.OFPort != 0 && requested != 0 && requested != st.OFPort
		if st.Type != p.Type() || wantsOtherNumber {
			s.releaseOFPort(st) // OVS recreates the interface
		}
	}
	if st == nil {
		st = &PortState{Name: name, Up: true, late: s.cfg.Late != nil && s.cfg.Late(name)}
		s.addPort(st)
	}
	st.Port, st.Type = p, p.Type()
	if m := p.MAC(); m != "" {
		mac, err := openflow.ParseMAC(m)
		if err != nil {
			return err
		}
		st.MAC = packet.MAC(mac)
	}
	st.deviceMissing = st.Type == "" && s.cfg.Device != nil && !s.cfg.Device(name)
	s.assignOFPort(st)
	return nil
}

func (s *Switch) addPort(st *PortState) {
	i, _ := slices.BinarySearchFunc(s.sortedPorts, st, func(a, b *PortState) int { return cmp.Compare(a.Name, b.Name) })
	s.ports[st.Name] = st
	s.sortedPorts = slices.Insert(s.sortedPorts, i, st)
}

// assignOFPort gives the port st an OpenFlow port number, and calls Config.PortChanged. It does nothing if the port
// already has a number, if Config.Late delays the number, if the port's network device is missing, or if vswitchd is
// stopped.
func (s *Switch) assignOFPort(st *PortState) {
	if st.OFPort != 0 || st.late || st.deviceMissing || s.stopped {
		return
	}
	n := cmp.Or(uint32(st.Port.OFPortRequest()), s.cfg.Numbers[st.Name])
	if n == 0 || s.byNumber[n] != nil {
		reserved := slices.Sorted(maps.Values(s.cfg.Numbers))
		for n = 1; n <= maxAutoPort && (s.byNumber[n] != nil || slices.Contains(reserved, n)); n++ {
		}
		if n > maxAutoPort {
			return
		}
	}
	st.OFPort = n
	s.byNumber[n] = st
	s.portChanged(st)
}

func (s *Switch) releaseOFPort(st *PortState) {
	if st.OFPort == 0 {
		return
	}
	delete(s.byNumber, st.OFPort)
	for k, m := range s.macs {
		if m.port == st.OFPort {
			delete(s.macs, k)
		}
	}
	st.OFPort = 0
	s.portChanged(st)
}

func (s *Switch) portChanged(st *PortState) {
	if s.cfg.PortChanged != nil && !s.stopped {
		s.cfg.PortChanged(datapath.PortEvent{Name: st.Name, OFPort: st.OFPort, Up: st.Up && st.OFPort != 0})
	}
}

// refreshOFPorts checks again whether the host has the network device of each port. A port whose device is missing
// loses its OpenFlow port number. Ports that are waiting for a number get one if possible.
func (s *Switch) refreshOFPorts() {
	for _, name := range slices.Sorted(maps.Keys(s.ports)) {
		if st := s.ports[name]; st.Port != nil {
			st.deviceMissing = st.Type == "" && s.cfg.Device != nil && !s.cfg.Device(name)
			if st.deviceMissing {
				s.releaseOFPort(st)
			}
			s.assignOFPort(st)
		}
	}
}

// ReleaseLate ends the fault that Config.Late injects. The ports whose OpenFlow port numbers were delayed now get their
// numbers, unless their device is missing or vswitchd is stopped.
func (s *Switch) ReleaseLate() {
	for _, st := range s.ports {
		st.late = false
	}
	s.refreshOFPorts()
}

// DeviceChanged notifies the switch that the named network device was added to or removed from the host.
func (s *Switch) DeviceChanged(name string) {
	if st := s.ports[name]; st != nil && st.Port != nil {
		s.refreshOFPorts()
	}
}

// SetPortUp sets the link state of a port.
func (s *Switch) SetPortUp(name string, up bool) {
	if st := s.ports[name]; st != nil && st.Up != up {
		st.Up = up
		s.portChanged(st)
	}
}

// PortByName returns the named port, or nil.
func (s *Switch) PortByName(name string) *PortState { return s.ports[name] }

// PortByNumber returns the port with OpenFlow port number n, or nil.
func (s *Switch) PortByNumber(n uint32) *PortState { return s.byNumber[n] }

// Ports returns all ports sorted by name.
func (s *Switch) Ports() []*PortState {
	return slices.Clone(s.sortedPorts)
}

// tunnelHeader returns the outer addresses and the tunnel ID for a frame that leaves through the tunnel port st. Fixed
// values in the port's options take precedence over the frame's tunnel fields in k. If the port has no local_ip option,
// src is the zero Addr, and the host picks the source address.
func (s *Switch) tunnelHeader(st *PortState, k *key) (dst, src netip.Addr, id uint64) {
	id = k[wTunID]
	if v := st.Port.Option("key"); v != "" && v != "flow" {
		id, _ = strconv.ParseUint(v, 0, 64)
	}
	if local := st.Port.Option("local_ip"); local != "" {
		src = optionAddr(local, uint32(k[wTunIPv4]>>32), k.val(openflow.TunIPv6Src))
	}
	return optionAddr(st.Port.Option("remote_ip"), uint32(k[wTunIPv4]), k.val(openflow.TunIPv6Dst)), src, id
}

// optionAddr returns the address of one end of a tunnel. It uses the first of these values that is available:
//
//   - option, the value of a tunnel port's option, if it is an IP address
//   - v4, the packet's IPv4 tunnel field, if it is not zero
//   - v6, the packet's IPv6 tunnel field, if it is not zero
//
// If none is available, it returns the zero Addr.
func optionAddr(option string, v4 uint32, v6 openflow.Value) netip.Addr {
	if a, err := netip.ParseAddr(option); err == nil {
		return a
	}
	switch {
	case v4 != 0:
		return addr4(v4)
	case !v6.IsZero():
		return v6.Addr6()
	}
	return netip.Addr{}
}
