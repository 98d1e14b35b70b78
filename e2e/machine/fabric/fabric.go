//go:build linux

// Package fabric provides the Ethernet segment that connects real nodes in tests. It is a Linux bridge that can drop
// frames, partition machines, and capture every frame. Start reading at New and Fabric.Plug.
package fabric

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/internal/peer"
)

// Fabric is the nodes' subnet: a Linux bridge in its own network namespace, with one port for each machine. Partitions
// and packet loss are rules in one nftables table of the bridge family, which is always replaced as a whole.
type Fabric struct {
	space     *space.Space
	captureFD int // packet socket that captures every frame, or -1 if there is none
	stop      sync.Once
	quit      chan struct{}
	ended     chan struct{} // closed when the capture goroutine has stopped reading captureFD

	mu              sync.Mutex
	machineByIndex  map[int]string    // by interface index of the machine's port
	portByMachine   map[string]string // name of each machine's bridge port
	bridgeBySegment map[string]string
	groups          [][]string
	loss            map[[2]string]int
	wayByToken      map[string]*Way // only for the tokens that Follow is tracking
	listeners       []func(from string, frame []byte)
	syncSeen        uint64 // highest number of a Sync frame that has been captured
	syncSent        uint64
	lost            uint64 // frames that did not fit into the socket's buffer
	syncCond        *sync.Cond
	// filtered is set by the first partition or loss. Until then, the nftables table is not written.
	filtered bool
}

// Way names the machines through which a test request and its reply passed. The field Question names the last machine
// that sent the request onto the fabric. The field Answer names the last machine that sent the reply. A field is empty
// if no such frame was captured.
type Way struct{ Question, Answer string }

const bridge = "br0"

// New creates a fabric without machines, in a new network namespace with the given name.
func New(name string) (*Fabric, error) {
	s, err := space.New(name)
	if err != nil {
		return nil, err
	}
	f := &Fabric{
		space:           s,
		captureFD:       -1,
		quit:            make(chan struct{}),
		ended:           make(chan struct{}),
		machineByIndex:  map[int]string{},
		portByMachine:   map[string]string{},
		bridgeBySegment: map[string]string{"": bridge},
		loss:            map[[2]string]int{},
		wayByToken:      map[string]*Way{},
	}
	f.syncCond = sync.NewCond(&f.mu)
	err = s.Do(func() error {
		// The fabric acts as a plain wire, so it has no address of its own.
		return errors.Join(
			space.Sysctl("net/ipv6/conf/all/disable_ipv6", "1"),
			addBridge(bridge),
			bypassIPTables(),
			f.openCapture(),
		)
	})
	if err != nil {
		close(f.ended)
		f.Close()
		return nil, fmt.Errorf("fabric: %w", err)
	}
	go f.capture()
	return f, nil
}

// bypassIPTables keeps the kernel module br_netfilter, if loaded, from passing bridged IPv4 frames to iptables. It must
// run inside the fabric's namespace.
func bypassIPTables() error {
	if err := space.Sysctl("net/bridge/bridge-nf-call-iptables", "0"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Plug connects a machine to the fabric with a veth pair. The machine's end is created in namespace s, with the given
// device name and MAC address.
func (f *Fabric) Plug(machine string, s *space.Space, device, mac string) error {
	return f.PlugCard(Card{Port: machine, Machine: machine, Device: device, MAC: mac}, s)
}

// Card describes a network card for PlugCard.
type Card struct {
	// Port is the name of the card for Partition and SetLoss.
	Port string
	// Machine is the sender that Listen and Follow report for the card's frames. If it is empty, they ignore them.
	Machine string
	// Segment names the card's Ethernet link, which is a bridge of its own. The empty name is the nodes' subnet.
	Segment     string
	Device, MAC string
}

// PlugCard connects a card to the fabric with a veth pair. The machine's end is created in namespace s.
func (f *Fabric) PlugCard(card Card, s *space.Space) error {
	master, err := f.bridgeOf(card.Segment)
	if err != nil {
		return err
	}
	f.Reserve(card.Port)
	f.mu.Lock()
	port := f.portByMachine[card.Port]
	f.mu.Unlock()
	index, err := f.addPort(master, port, s, card.Device, card.MAC)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.machineByIndex[index] = card.Machine
	f.mu.Unlock()
	return nil
}

// Reserve makes the name of a Card.Port known before the card is plugged in, so that Partition and SetLoss accept it.
// Their rules then apply as soon as the card exists. Reserve does nothing for a known name.
func (f *Fabric) Reserve(port string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.portByMachine[port] == "" {
		f.portByMachine[port] = fmt.Sprintf("p%d", len(f.portByMachine)+1)
	}
}

// bridgeOf returns the name of the bridge for a Card.Segment. It creates the bridge on the first call.
func (f *Fabric) bridgeOf(segment string) (string, error) {
	f.mu.Lock()
	name, exists := f.bridgeBySegment[segment]
	if !exists {
		name = fmt.Sprintf("br%d", len(f.bridgeBySegment))
		f.bridgeBySegment[segment] = name
	}
	f.mu.Unlock()
	if exists {
		return name, nil
	}
	return name, f.space.Do(func() error { return addBridge(name) })
}

// addBridge creates a bridge and sets it up. It must run inside the fabric's namespace.
func addBridge(name string) error {
	attributes := netlink.NewLinkAttrs()
	attributes.Name = name
	attributes.MTU = 1500
	if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attributes, MulticastSnooping: new(false)}); err != nil {
		return err
	}
	return link.SetUp(name)
}

// PlugSpare connects an extra device in namespace s to the fabric, such as a node's second NIC. The number k becomes
// part of the bridge port's name, so each extra device needs a different number. The device starts down. The methods
// Listen and Follow ignore the frames that the device sends.
func (f *Fabric) PlugSpare(k int, s *space.Space, device, mac string) error {
	_, err := f.addPort(bridge, fmt.Sprintf("spare%d", k), s, device, mac)
	return err
}

// addPort creates a veth pair. One end becomes the named port of the named bridge. The other end is put into
// namespace s, with the given device name and MAC address. addPort returns the interface index of the bridge port.
func (f *Fabric) addPort(bridge, port string, s *space.Space, device, mac string) (index int, err error) {
	address, err := net.ParseMAC(mac)
	if err != nil {
		return 0, err
	}
	other, err := netns.GetFromName(s.Name)
	if err != nil {
		return 0, fmt.Errorf("port %s: %w", port, err)
	}
	defer other.Close()
	veth := netlink.NewVeth(netlink.NewLinkAttrs())
	veth.Name = port
	veth.PeerName = device
	veth.PeerHardwareAddr = address
	veth.PeerNamespace = netlink.NsFd(other)
	err = f.space.Do(func() error {
		if old, err := netlink.LinkByName(port); err == nil {
			_ = netlink.LinkDel(old) // the kernel may already be removing the port of the previous boot
		}
		master, err := netlink.LinkByName(bridge)
		if err != nil {
			return err
		}
		veth.MasterIndex = master.Attrs().Index
		if err := netlink.LinkAdd(veth); err != nil {
			return err
		}
		return netlink.LinkSetUp(veth)
	})
	if err != nil {
		return 0, fmt.Errorf("port %s: %w", port, err)
	}
	return veth.Index, nil
}

// SetUp sets the bridge port of a machine up or down, which connects or cuts the machine's link.
func (f *Fabric) SetUp(machine string, up bool) error {
	f.mu.Lock()
	port := f.portByMachine[machine]
	f.mu.Unlock()
	state := "down"
	if up {
		state = "up"
	}
	_, err := f.space.Run("ip", "link", "set", port, state)
	return err
}

// SetMTU sets the MTU of a machine's port, in bytes.
func (f *Fabric) SetMTU(machine string, mtu int) error {
	f.mu.Lock()
	port := f.portByMachine[machine]
	f.mu.Unlock()
	_, err := f.space.Run("ip", "link", "set", port, "mtu", fmt.Sprint(mtu))
	return err
}

// Partition drops all frames between machines in different groups. Each call replaces the previous partition, and
// passing nil removes it. Machines that are in no group are not affected.
func (f *Fabric) Partition(groups [][]string) error {
	f.mu.Lock()
	f.groups = groups
	f.mu.Unlock()
	return f.writeFilter()
}

// SetLoss randomly drops the given percentage of frames between machines a and b, in both directions.
func (f *Fabric) SetLoss(a, b string, percent int) error {
	f.mu.Lock()
	for _, m := range []string{a, b} {
		if f.portByMachine[m] == "" {
			f.mu.Unlock()
			return fmt.Errorf("loss: %s is not on the fabric", m)
		}
	}
	f.loss[[2]string{a, b}] = percent
	f.mu.Unlock()
	return f.writeFilter()
}

// Lossy reports whether SetLoss has configured loss between any two machines.
func (f *Fabric) Lossy() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(f.loss)), func(percent int) bool { return percent > 0 })
}

// Lossless removes all packet loss that SetLoss has configured.
func (f *Fabric) Lossless() error {
	f.mu.Lock()
	clear(f.loss)
	f.mu.Unlock()
	return f.writeFilter()
}

// writeFilter replaces the nftables table with rules for the current partition and packet loss.
func (f *Fabric) writeFilter() error {
	f.mu.Lock()
	f.filtered = f.filtered || len(f.groups) > 0 || len(f.loss) > 0
	if !f.filtered {
		f.mu.Unlock()
		return nil
	}
	var b strings.Builder
	b.WriteString("table bridge towtank\ndelete table bridge towtank\ntable bridge towtank {\nchain forward {\ntype " +
		"filter hook forward priority 0; policy accept;\n")
	rule := func(a, b string, what string) string {
		portA := f.portByMachine[a]
		portB := f.portByMachine[b]
		return fmt.Sprintf("iifname %q oifname %q %s\niifname %q oifname %q %s\n",
			portA, portB, what, portB, portA, what)
	}
	for i, g := range f.groups {
		for _, other := range f.groups[i+1:] {
			for _, x := range g {
				for _, y := range other {
					b.WriteString(rule(x, y, "drop"))
				}
			}
		}
	}
	for _, pair := range slices.SortedFunc(maps.Keys(f.loss),
		func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		if p := f.loss[pair]; p > 0 {
			// nft rejects "< 100", because the random number never has that value.
			b.WriteString(rule(pair[0], pair[1], fmt.Sprintf("numgen random mod 100 <= %d drop", p-1)))
		}
	}
	b.WriteString("}\n}\n")
	f.mu.Unlock()
	return f.space.Feed(b.String(), "nft", "-f", "-")
}

// captureBuffer is the receive buffer size, in bytes, of the packet socket that captures frames. Linux's default holds
// only a few hundred frames.
const captureBuffer = 16 << 20

// openCapture opens the packet socket that captures the frames sent by machines. It must run on the thread of the
// fabric's namespace.
func (f *Fabric) openCapture() (err error) {
	all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL))
	f.captureFD, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(all))
	if err != nil {
		return fmt.Errorf("socket for frames: %w", err)
	}
	if unix.SetsockoptInt(f.captureFD, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, captureBuffer) != nil {
		// The root of a user namespace may only ask for as much as net.core.rmem_max.
		if err := unix.SetsockoptInt(f.captureFD, unix.SOL_SOCKET, unix.SO_RCVBUF, captureBuffer); err != nil {
			return fmt.Errorf("socket for frames: %w", err)
		}
	}
	// The bridge's copies of a frame would only fill the buffer.
	if err := unix.SetsockoptInt(f.captureFD, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1); err != nil {
		return fmt.Errorf("socket for frames: %w", err)
	}
	// The kernel starts to timestamp packets a moment after the first socket asks for it. This socket keeps that on, so
	// that a short capture can order its first frames too.
	if err := unix.SetsockoptInt(f.captureFD, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1); err != nil {
		return fmt.Errorf("socket for frames: %w", err)
	}
	// Reads time out periodically, so that the capture goroutine notices when it should stop.
	return unix.SetsockoptTimeval(f.captureFD, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 200_000})
}

// capture reads frames from the packet socket and passes them to handleFrame, until StopCapture is called.
func (f *Fabric) capture() {
	defer close(f.ended)
	b := make([]byte, 1<<16)
	for {
		select {
		case <-f.quit:
			return
		default:
		}
		n, from, err := unix.Recvfrom(f.captureFD, b, 0)
		if err != nil {
			continue // the read timed out, or a device went down
		}
		l, ok := from.(*unix.SockaddrLinklayer)
		if !ok {
			continue
		}
		f.handleFrame(l.Ifindex, b[:n])
	}
}

func (f *Fabric) handleFrame(index int, frame []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	machine := f.machineByIndex[index]
	if machine == "" {
		if len(frame) >= syncLength && binary.BigEndian.Uint16(frame[12:]) == syncType {
			f.syncSeen = max(f.syncSeen, binary.BigEndian.Uint64(frame[14:]))
			f.syncCond.Broadcast()
		}
		return
	}
	for _, listener := range f.listeners {
		listener(machine, frame)
	}
	if len(f.wayByToken) == 0 {
		return
	}
	token, echoed := peer.Question(frame)
	if w := f.wayByToken[token]; w != nil && echoed {
		w.Answer = machine
	} else if w != nil {
		w.Question = machine
	}
	if w := f.wayByToken[peer.Answer(frame)]; w != nil {
		w.Answer = machine
	}
}

// These describe the marker frames that Sync sends on the loopback device of the fabric's namespace. syncType is their
// EtherType, which IEEE 802 reserves for experiments. syncLength is the length of the Ethernet header and the sequence
// number that follows it.
const (
	syncType   = 0x88b5
	syncLength = 14 + 8
)

// syncRetry is how long Sync waits for its marker frame to be captured before it sends the frame again. The capture
// socket drops frames when its buffer is full.
const syncRetry = 100 * time.Millisecond

// Sync blocks until the capture has processed all frames that were sent before the call. It returns an error if the
// capture is stopped, or has ever lost a frame.
func (f *Fabric) Sync() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.syncSent++
	number := f.syncSent
	b := make([]byte, 60)
	binary.BigEndian.PutUint16(b[12:], syncType)
	binary.BigEndian.PutUint64(b[14:], number)
	for f.syncSeen < number {
		if f.captureFD < 0 {
			return errors.New("fabric: the capture is stopped")
		}
		if err := unix.Sendto(f.captureFD, b, 0, &unix.SockaddrLinklayer{Ifindex: 1}); err != nil {
			return fmt.Errorf("fabric: %w", err)
		}
		f.awaitSync(number)
	}
	return f.checkLoss()
}

// checkLoss returns an error if the capture socket has ever dropped a frame because its buffer was full. The caller
// holds f.mu.
func (f *Fabric) checkLoss() error {
	stats, err := unix.GetsockoptTpacketStats(f.captureFD, unix.SOL_PACKET, unix.PACKET_STATISTICS)
	if err != nil {
		return fmt.Errorf("fabric: %w", err)
	}
	f.lost += uint64(stats.Drops) // reading resets the kernel's counter
	if f.lost > 0 {
		return fmt.Errorf("fabric: the capture has lost %d frames, because they came faster than it could read", f.lost)
	}
	return nil
}

// awaitSync waits until the Sync frame with the given number is captured, or until syncRetry has passed. The caller
// holds f.mu.
func (f *Fabric) awaitSync(number uint64) {
	expired := false
	timer := time.AfterFunc(syncRetry, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		expired = true
		f.syncCond.Broadcast()
	})
	defer timer.Stop()
	for f.syncSeen < number && !expired {
		f.syncCond.Wait()
	}
}

// Listen registers a function that is called with every frame that a machine sends, and with that machine's name. The
// function runs under the fabric's lock, so it must not call methods of Fabric.
func (f *Fabric) Listen(listener func(from string, frame []byte)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listeners = append(f.listeners, listener)
}

// Follow starts tracking the frames of one test request and its reply, which carry the given token in their payload.
// The returned function stops tracking. It returns the machines that last sent the request and the reply onto the
// fabric.
func (f *Fabric) Follow(token string) func() Way {
	w := &Way{}
	f.mu.Lock()
	f.wayByToken[token] = w
	f.mu.Unlock()
	return func() Way {
		_ = f.Sync() // without it the last frame may be missing
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.wayByToken, token)
		return *w
	}
}

// StopCapture permanently stops capturing frames, because capturing them costs more CPU time than forwarding them.
// Afterwards Listen and Follow see no frames, and Sync fails.
func (f *Fabric) StopCapture() {
	f.stop.Do(func() {
		close(f.quit)
		<-f.ended // otherwise the goroutine could read from another file that reuses the descriptor
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.captureFD >= 0 {
			_ = unix.Close(f.captureFD)
		}
		f.captureFD = -1
	})
}

// Close removes the fabric.
func (f *Fabric) Close() {
	f.StopCapture()
	f.space.Close()
}
