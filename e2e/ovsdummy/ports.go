package ovsdummy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"towtank/datapath"
	"towtank/datapath/ovsdb"
	"towtank/sim/packet"
)

// port is a port in OVS. For a port of type dummy, OVS writes the outgoing frames to a Unix socket.
type port struct {
	name   string
	number uint32
	row    *ovsdb.Port
	path   string // of the socket; "" for a tunnel
	fd     int
	buf    []byte
}

// syncPorts adds and deletes ports in OVS to match the simulator's switch model, which assigns the port numbers. A port
// that has no number yet is not added.
func (s *Switch) syncPorts() {
	if s.down {
		return
	}
	want := map[string]*port{}
	for _, st := range s.model.Ports() {
		if st.Port == nil || st.OFPort == 0 {
			continue
		}
		spec := ovsdb.PortSpec{Name: st.Name, Type: "dummy", OFPortRequest: uint16(st.OFPort), Tag: st.Port.Tag()}
		p := &port{name: st.Name, number: st.OFPort, fd: -1}
		if st.IsTunnel() {
			spec.Type, spec.Options = st.Type, st.Port.Options()
		} else if old := s.ports[st.Name]; old != nil && old.number == st.OFPort && old.path != "" {
			p.path = old.path
		} else {
			s.nextID++
			p.path = s.server.Socket(fmt.Sprint("p", s.nextID))
		}
		if p.path != "" {
			spec.Options = map[string]string{"pstream": "punix:" + p.path}
		}
		var err error
		if p.row, err = ovsdb.NewPort(spec); err != nil {
			s.reportError("port "+st.Name, err)
			continue
		}
		want[st.Name] = p
	}
	var removed, added []datapath.Op
	for _, name := range slices.Sorted(maps.Keys(s.ports)) {
		if p := s.ports[name]; name != physical && (want[name] == nil || !datapath.Equal(want[name].row, p.row)) {
			removed = append(removed, datapath.Op{Old: p.row})
			p.close()
			delete(s.ports, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if s.ports[name] == nil {
			added = append(added, datapath.Op{New: want[name].row})
		}
	}
	if len(removed)+len(added) == 0 {
		return
	}
	s.writePorts(removed)
	s.writePorts(added)
	for _, op := range added {
		p := want[op.New.Key().Name]
		s.ports[p.name] = p
		s.reportError("port "+p.name, p.open())
	}
	s.waitIdle()
}

// writePorts applies port operations to OVSDB, and waits until vswitchd has processed them.
func (s *Switch) writePorts(ops []datapath.Op) {
	if len(ops) == 0 {
		return
	}
	s.wait("ports", func(done func()) {
		s.of.Apply(datapath.StagePortAdd, ops, func(res []datapath.OpResult) {
			for i, r := range res {
				s.reportError(ops[i].String(), r.Err)
			}
			s.of.SyncPorts(func(err error) {
				s.reportError("ports", err)
				done()
			})
		})
	})
}

// open connects to the port's socket, on which OVS listens. It polls until the socket exists, because OVS gives no
// notification.
func (p *port) open() error {
	p.buf = nil
	if p.path == "" {
		return nil
	}
	for end := time.Now().Add(ovsTimeout); ; time.Sleep(time.Millisecond) {
		fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		if err = syscall.Connect(fd, &syscall.SockaddrUnix{Name: p.path}); err == nil {
			p.fd = fd
			return syscall.SetNonblock(fd, true)
		}
		syscall.Close(fd)
		if time.Now().After(end) {
			return fmt.Errorf("%s: %w", p.path, err)
		}
	}
}

func (p *port) close() {
	if p.fd >= 0 {
		syscall.Close(p.fd)
		p.fd = -1
	}
}

// readFrames returns the complete frames that OVS has written to the port's socket, without blocking.
func (p *port) readFrames() (out [][]byte, err error) {
	if p.fd < 0 {
		return nil, nil
	}
	var chunk [64 << 10]byte
	for {
		n, err := syscall.Read(p.fd, chunk[:])
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if errors.Is(err, syscall.EAGAIN) {
			break
		}
		if err != nil {
			return nil, err
		}
		if n == 0 {
			return nil, errors.New("OVS closed the port's socket")
		}
		p.buf = append(p.buf, chunk[:n]...)
	}
	for len(p.buf) >= 2 {
		n := int(binary.BigEndian.Uint16(p.buf))
		if len(p.buf) < 2+n {
			break
		}
		out = append(out, slices.Clone(p.buf[2:2+n]))
		p.buf = p.buf[2+n:]
	}
	return out, nil
}

// These are the addresses of the underlay network, which carries the tunnels. The underlay bridge has a single
// neighbour, its default gateway.
var (
	underlayMAC  = packet.MAC{2, 0, 0, 0, 0, 1}
	neighbourMAC = packet.MAC{2, 0, 0, 0, 0, 2}
	underlayIP4  = netip.MustParseAddr("192.0.2.1")
	underlayIP6  = netip.MustParseAddr("2001:db8::1")
	neighbourIP4 = netip.MustParseAddr("192.0.2.254")
	neighbourIP6 = netip.MustParseAddr("2001:db8::fe")
)

// neighbourLifetime is how long OVS keeps an unused tunnel neighbour (tnl-neigh-cache.c).
const neighbourLifetime = 15 * time.Minute

// addPhysical creates the underlay bridge's uplink port and connects to its socket, unless the port already exists.
func (s *Switch) addPhysical() error {
	p := s.ports[physical]
	if p == nil {
		p = &port{name: physical, fd: -1, path: s.server.Socket("phy")}
		if err := s.server.AddPort(underlay, physical, "dummy",
			map[string]string{"pstream": "punix:" + p.path}); err != nil {
			return err
		}
		s.ports[physical] = p
		return p.open()
	}
	return nil // after a restart, Start reopens all ports
}

// setTunnelAddress assigns address a to the underlay bridge, so that OVS accepts tunnel packets that are sent to this
// address. The bridge has one such address per IP family at a time.
func (s *Switch) setTunnelAddress(a netip.Addr) {
	i := 0
	command := "netdev-dummy/ip4addr"
	bits := "/32"
	if a.Is6() {
		i = 1
		command = "netdev-dummy/ip6addr"
		bits = "/128"
	}
	if s.local[i] != a {
		s.local[i] = a
		s.call(command, underlay, a.String()+bits)
		s.waitIdle()
	}
}

// setUnderlay configures the addresses, default routes and neighbour entries of the underlay bridge, which carries the
// tunnels.
func (s *Switch) setUnderlay() error {
	s.local = [2]netip.Addr{}
	for _, c := range [][]string{
		{"netdev-dummy/ip4addr", underlay, underlayIP4.String() + "/24"},
		{"netdev-dummy/ip6addr", underlay, underlayIP6.String() + "/64"},
		{"ovs/route/add", "0.0.0.0/0", underlay, neighbourIP4.String()},
		{"ovs/route/add", "::/0", underlay, neighbourIP6.String()},
	} {
		if _, err := s.server.Call(c[0], c[1:]...); err != nil {
			return err
		}
	}
	return s.setNeighbours()
}

// setNeighbours sets the static tunnel neighbour entries for the underlay's gateway. It does not set addresses and
// routes again, because Open vSwitch drops tunnel traffic while they are being set.
func (s *Switch) setNeighbours() error {
	s.neighboursSetAt = s.cfg.Now()
	for _, c := range [][]string{
		{"tnl/neigh/set", underlay, neighbourIP4.String(), neighbourMAC.String()},
		{"tnl/neigh/set", underlay, neighbourIP6.String(), neighbourMAC.String()},
	} {
		if _, err := s.server.Call(c[0], c[1:]...); err != nil {
			return err
		}
	}
	return nil
}
