//go:build linux

// Package fabric is the subnet of real nodes: a bridge that loses packets, cuts machines off and sees every frame.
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

	"towtank/e2e/peer"
	"towtank/e2e/space"
	"towtank/internal/real/link"
)

// Fabric is the nodes' subnet: a bridge of the kernel in a namespace of its own, with a port for each machine.
// Who reaches whom, and how much of it is lost, is one table of nft's bridge family, replaced as a whole.
type Fabric struct {
	space     *space.Space
	captureFD int // socket that sees every frame; -1: none
	stop      sync.Once
	quit      chan struct{}
	ended     chan struct{} // closed when nobody reads from sniff any more

	mu             sync.Mutex
	machineByIndex map[int]string    // machine by index of its port
	portByMachine  map[string]string // port by machine
	groups         [][]string
	loss           map[[2]string]int
	wayByToken     map[string]*Way // of the tokens that are watched
	listeners      []func(from string, frame []byte)
	syncSeen       uint64 // the last frame of sync that was seen
	syncSent       uint64
	lost           uint64 // frames that did not fit into the socket's buffer
	syncCond       *sync.Cond
	// filtered is set once the table is needed.
	filtered bool
}

// Way is where the packets of a token were seen last.
type Way struct{ Question, Answer string }

const bridge = "br0"

// New makes a fabric without machines, in a network namespace with that name.
func New(name string) (*Fabric, error) {
	s, err := space.New(name)
	if err != nil {
		return nil, err
	}
	f := &Fabric{space: s, captureFD: -1, quit: make(chan struct{}), ended: make(chan struct{}), machineByIndex: map[int]string{},
		portByMachine: map[string]string{}, loss: map[[2]string]int{}, wayByToken: map[string]*Way{}}
	f.syncCond = sync.NewCond(&f.mu)
	attributes := netlink.NewLinkAttrs()
	attributes.Name = bridge
	attributes.MTU = 1500
	err = s.Do(func() error {
		// The fabric is a wire: it has no address of its own, and does not learn for longer than a test lives.
		return errors.Join(
			netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attributes, MulticastSnooping: new(false)}),
			space.Sysctl("net/ipv6/conf/all/disable_ipv6", "1"),
			link.SetUp(bridge),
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

// bypassIPTables keeps br_netfilter, if it is loaded, from inspecting frames. It runs inside the fabric's namespace.
func bypassIPTables() error {
	if err := space.Sysctl("net/bridge/bridge-nf-call-iptables", "0"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Plug gives a machine a device on the fabric, with that name and address in its namespace.
func (f *Fabric) Plug(machine string, s *space.Space, device, mac string) error {
	f.mu.Lock()
	port := fmt.Sprintf("p%d", len(f.portByMachine)+1)
	if old := f.portByMachine[machine]; old != "" {
		port = old // the machine boots again
	}
	f.mu.Unlock()
	index, err := f.addPort(port, s, device, mac)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.machineByIndex[index] = machine
	f.portByMachine[machine] = port
	f.mu.Unlock()
	return nil
}

// PlugSpare gives the k-th node a second network card, which is down. What it sends is not looked at.
func (f *Fabric) PlugSpare(k int, s *space.Space, device, mac string) error {
	_, err := f.addPort(fmt.Sprintf("spare%d", k), s, device, mac)
	return err
}

// addPort adds a port to the bridge, whose other end is a device in a namespace. It returns the port's index.
func (f *Fabric) addPort(port string, s *space.Space, device, mac string) (index int, err error) {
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
			_ = netlink.LinkDel(old) // that of the last boot may be going by itself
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

// SetUp cuts or connects the link of a machine.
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

// Partition says who is cut off from whom: members of different groups are. nil: nobody.
func (f *Fabric) Partition(groups [][]string) error {
	f.mu.Lock()
	f.groups = groups
	f.mu.Unlock()
	return f.writeFilter()
}

// SetLoss has a percentage of the frames between two machines lost.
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

// Lossy reports whether frames are lost anywhere.
func (f *Fabric) Lossy() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(f.loss)), func(percent int) bool { return percent > 0 })
}

// Lossless ends all loss.
func (f *Fabric) Lossless() error {
	f.mu.Lock()
	clear(f.loss)
	f.mu.Unlock()
	return f.writeFilter()
}

// writeFilter writes the table anew.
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
		return fmt.Sprintf("iifname %q oifname %q %s\niifname %q oifname %q %s\n", f.portByMachine[a], f.portByMachine[b], what,
			f.portByMachine[b],
			f.portByMachine[a], what)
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
			b.WriteString(rule(pair[0], pair[1], fmt.Sprintf("numgen random mod 100 < %d drop", p)))
		}
	}
	b.WriteString("}\n}\n")
	f.mu.Unlock()
	return f.space.Feed(b.String(), "nft", "-f", "-")
}

// captureBuffer is how many bytes of frames may wait for the reader. Linux's default holds only a few hundred frames.
const captureBuffer = 16 << 20

// openCapture opens the socket that sees what machines send. It runs inside the fabric's namespace.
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
	// A wait ends now and then, so that it is noticed when it is no use any more.
	return unix.SetsockoptTimeval(f.captureFD, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 200_000})
}

// capture notes who sends the packets of the tokens that are watched.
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
			continue // nothing came for a while, or a device went down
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

// The frames that sync sends on the namespace's own loopback: a type for experiments (IEEE 802) and a number.
const (
	syncType   = 0x88b5
	syncLength = 14 + 8
)

// syncRetry is how long Sync waits before it sends its frame again. The socket drops frames when its buffer is full.
const syncRetry = 100 * time.Millisecond

// Sync returns when every frame that passed before has been seen. It fails if the capture has ever lost a frame.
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

// checkLoss returns an error if the socket's buffer has ever overflowed. The caller holds f.mu.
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

// awaitSync waits until the frame of Sync with that number is seen, but at most for syncRetry. The caller holds f.mu.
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

// Listen has every frame that a machine sends handed over. Whoever hears it must not call the fabric.
func (f *Fabric) Listen(listener func(from string, frame []byte)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.listeners = append(f.listeners, listener)
}

// Follow begins to watch a token; the returned function ends that and says what was seen until then.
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

// StopCapture stops the capture of frames for good, because it costs more than forwarding them. Afterwards Listen and
// Follow see nothing, and Sync fails.
func (f *Fabric) StopCapture() {
	f.stop.Do(func() {
		close(f.quit)
		<-f.ended // else it would read from whatever gets the number of the socket next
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
