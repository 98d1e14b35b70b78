//go:build linux

// Package linux is datapath.Host on the kernel of a network namespace: links, addresses, routes, rules
// and neighbours over rtnetlink, iptables and ipsets by atomic restore, and what else Package host has.
//
//	caller's loop ──Apply, Dump, …──▶ queue ──▶ worker (one OS thread, inside the namespace)
//	      ▲                                       ├── rtnetlink, conntrack, AF_PACKET
//	      └────────────── Post ◀──────────────────┴── iptables-restore, ipset
//
// It deletes only what carries our mark (see package host). What the kernel cannot carry a mark on, the
// former values of sysctls and the MACs that were set, is in Config.StateFile until the next boot.
package linux

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
)

// Config says which node a Host is and who hears of it.
type Config struct {
	// Netns is the path or the name (below /run/netns) of the network namespace; "" is the one of the process.
	Netns string
	// StateFile remembers what the kernel cannot, until the next boot: put it below /run. Required.
	StateFile string
	// Post runs a function in the caller's loop. Required.
	Post func(func())
	// Address and Link hear of changes, by Post; nil: nobody does.
	Address func(datapath.AddressEvent)
	Link    func(datapath.LinkEvent)
	// LocalRoutes hears, by Post, of the local routes at the start and after each change; nil: nobody does.
	LocalRoutes func(datapath.LocalRoutesEvent)
	// Gone hears, by Post, of other objects that went, whoever removed them; nil: nobody does.
	Gone func(datapath.GoneEvent)
	// WireGuard hears, by Post, of the WireGuard link's public key and handshakes; nil: nobody does.
	WireGuard func(datapath.WireGuardEvent)
	// Foreign hears, from the worker, of ipsets and members that have a name of ours and are not what we make: they are
	// left alone, see applySets. Each text once. nil: nobody does.
	Foreign func(what string)
}

// commandTimeout ends a program that hangs.
const commandTimeout = 30 * time.Second

type Host struct {
	cfg             Config
	ns              netns.NsHandle
	state           *state
	health          map[uint16]*healthServer // worker only
	noLeftovers     bool                     // there is nothing of Antrea's agent; worker only
	reportedForeign map[string]bool          // what Foreign heard; worker only
	// packetSocket is the socket that Egress IPs are announced by, 0 before the first; worker only.
	packetSocket int
	quit         chan struct{}
	workerDone   chan struct{}
	// lastRestoreEnd is until when iptables-restore ran last for us, or may run, as sinceStart.
	lastRestoreEnd   atomic.Int64
	sysctls          sync.Map    // the values of our sysctls by name, as last written or dumped
	localRoutesDirty atomic.Bool // the worker is to read the local routes

	mu      sync.Mutex
	wake    *sync.Cond
	work    []func()
	flushes flushQueue
	closed  bool

	wireGuard wireGuard

	keepsAddressProto bool // the kernel was seen to keep the protocol of an address; only the worker uses it
}

// Open starts the worker in the namespace.
func Open(cfg Config) (*Host, error) {
	ns, err := openNetns(cfg.Netns)
	if err != nil {
		return nil, err
	}
	st, err := openState(cfg.StateFile)
	if err != nil {
		_ = ns.Close()
		return nil, err
	}
	h := &Host{cfg: cfg, ns: ns, state: st, health: map[uint16]*healthServer{}, reportedForeign: map[string]bool{},
		quit: make(chan struct{}), workerDone: make(chan struct{})}
	h.wake = sync.NewCond(&h.mu)
	h.wireGuard.h = h
	entered := make(chan error)
	go h.runWorker(entered)
	if err := <-entered; err != nil {
		_ = ns.Close()
		return nil, err
	}
	h.enqueue(func() { entered <- retryInterruptedDump(h.wireGuard.start) })
	if err := errors.Join(<-entered, retryInterruptedDump(func() error { return h.watch(nil) }), h.watchGone()); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// openNetns opens a namespace by its path or its name, "" for the one of the process.
func openNetns(name string) (netns.NsHandle, error) {
	var h netns.NsHandle
	var err error
	switch {
	case name == "":
		h, err = netns.Get()
	case strings.Contains(name, "/"):
		h, err = netns.GetFromPath(name)
	default:
		h, err = netns.GetFromName(name)
	}
	if err != nil {
		return h, fmt.Errorf("network namespace %s: %w", name, err)
	}
	return h, nil
}

// dupNetns returns a handle of the node's namespace for a goroutine that may go on while the Host is closed. The
// caller closes it.
func (h *Host) dupNetns() (netns.NsHandle, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return netns.None(), os.ErrClosed
	}
	fd, err := unix.FcntlInt(uintptr(h.ns), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return netns.None(), fmt.Errorf("network namespace %s: %w", h.cfg.Netns, err)
	}
	return netns.NsHandle(fd), nil
}

// Close ends the worker after what it was given, and the health listeners.
func (h *Host) Close() {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return
	}
	h.closed = true
	h.mu.Unlock()
	h.wake.Signal()
	<-h.workerDone
	close(h.quit)
	h.wireGuard.close()
	for _, s := range h.health {
		s.close()
	}
	if h.packetSocket != 0 {
		_ = unix.Close(h.packetSocket)
	}
	_ = h.ns.Close()
}

// runWorker is the worker. Its thread stays in the namespace, so it ends with the goroutine.
func (h *Host) runWorker(entered chan<- error) {
	defer close(h.workerDone)
	runtime.LockOSThread()
	if err := netns.Set(h.ns); err != nil {
		entered <- fmt.Errorf("enter network namespace %s: %w", h.cfg.Netns, err)
		return
	}
	entered <- nil
	for {
		h.mu.Lock()
		for len(h.work) == 0 && !h.closed {
			h.wake.Wait()
		}
		if len(h.work) == 0 {
			h.mu.Unlock()
			return
		}
		f := h.work[0]
		h.work = h.work[1:]
		h.mu.Unlock()
		f()
	}
}

// enqueue gives the worker something to do. After Close it does nothing.
func (h *Host) enqueue(f func()) {
	h.mu.Lock()
	if !h.closed {
		h.work = append(h.work, f)
	}
	h.mu.Unlock()
	h.wake.Signal()
}

// inNetns runs f on this thread in another namespace and comes back.
func (h *Host) inNetns(name string, f func() error) error {
	if name == "" {
		return f()
	}
	other, err := openNetns(name)
	if err != nil {
		return err
	}
	defer func() { _ = other.Close() }()
	if err := netns.Set(other); err != nil {
		return fmt.Errorf("enter network namespace %s: %w", name, err)
	}
	err = f()
	if returnErr := netns.Set(h.ns); returnErr != nil {
		// What this thread did next for the node it would do to the Pod. A new process begins in the right namespace.
		panic(fmt.Sprintf("leave network namespace %s: %v", name, returnErr))
	}
	return err
}

// runCommand runs a program in the namespace of the calling thread, which must be locked.
func runCommand(stdin, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	var out, errs bytes.Buffer
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		if text := strings.TrimSpace(errs.String()); text != "" {
			return "", fmt.Errorf("%s: %s", name, strings.Join(strings.Fields(text), " "))
		}
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return out.String(), nil
}

// Apply implements datapath.Host. All iptables ops of a family and table take effect together, at the
// first of them; so do all members of ipsets in a row. One that is refused does not hold up the others.
func (h *Host) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	h.enqueue(func() {
		results := make([]datapath.OpResult, len(ops))
		for i, err := range h.apply(ops) {
			if err != nil {
				results[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", ops[i], err)}
			}
		}
		h.cfg.Post(func() { done(results) })
	})
}

func (h *Host) apply(ops []datapath.Op) []error {
	errs := make([]error, len(ops))
	var tables []*tableBatch
	for i, op := range ops {
		if t, ok := objectOf(op).(host.IPTables); ok {
			tables = addToBatch(tables, t, i)
		}
	}
	tablesDone := false
	for i := 0; i < len(ops); i++ {
		switch objectOf(ops[i]).(type) {
		case nil:
			errs[i] = fmt.Errorf("an op without object")
		case host.IPTables:
			if !tablesDone {
				tablesDone = true
				h.lastRestoreEnd.Store(int64(sinceStart() + commandTimeout))
				for _, b := range tables {
					b.apply(ops, errs)
				}
				h.lastRestoreEnd.Store(int64(sinceStart()))
			}
		case host.IPSet, host.IPSetEntry:
			j := i
			for j < len(ops) && isSet(objectOf(ops[j])) {
				j++
			}
			applySets(ops[i:j], errs[i:j])
			i = j - 1
		default:
			errs[i] = retryInterruptedDump(func() error { return h.applyOne(ops[i]) })
		}
	}
	return errs
}

// retryInterruptedDump does something that reads lists of the kernel's. If something changes while it sends one, netlink says
// that the list may have gaps, and all is done again.
func retryInterruptedDump(f func() error) error {
	err := f()
	for wait := time.Millisecond; errors.Is(err, netlink.ErrDumpInterrupted) && wait < time.Second; wait *= 2 {
		time.Sleep(wait)
		err = f()
	}
	return err
}

func objectOf(op datapath.Op) datapath.Object {
	if op.New != nil {
		return op.New
	}
	return op.Old
}

// applyOne applies an op that stands for itself.
func (h *Host) applyOne(op datapath.Op) error {
	del := op.Delete()
	switch o := objectOf(op).(type) {
	case host.Link:
		if del {
			return h.deleteLink(o)
		}
		return h.putLink(o)
	case host.Address:
		if del {
			return h.deleteAddress(o)
		}
		return h.putAddress(o)
	case host.Route:
		if del {
			return deleteRoute(o)
		}
		return putRoute(o)
	case host.Rule:
		if del {
			return deleteRule(o)
		}
		return putRule(o)
	case host.Neighbour:
		if del {
			return deleteNeighbour(o)
		}
		return putNeighbour(o)
	case host.WireGuardPeer:
		return h.wireGuard.applyPeer(o, del)
	case host.AllowedIP:
		return h.wireGuard.applyAllowedIP(o, del)
	case host.Sysctl:
		if del {
			return h.restoreSysctl(o)
		}
		return h.putSysctl(o)
	case host.Health:
		if del {
			h.deleteHealth(o.Port)
			return nil
		}
		return h.putHealth(o)
	case host.Leftover:
		if del {
			_, err := runShell(o.Command)
			return err
		}
		return errors.New("it is only ever deleted")
	}
	return fmt.Errorf("kind %s is not a host object", objectOf(op).Kind())
}
