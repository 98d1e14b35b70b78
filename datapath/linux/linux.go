//go:build linux

// Package linux implements datapath.Host on the kernel of one network namespace. It configures links, addresses,
// routes, policy rules and neighbours over rtnetlink, iptables rules and ipsets with the restore programs, and the
// other objects of package host. Start reading at Open and Host.Apply.
//
//	caller's loop ──Apply, Dump, …──▶ queue ──▶ worker (one OS thread, inside the namespace)
//	      ▲                                       ├── rtnetlink, conntrack, AF_PACKET
//	      └────────────── Post ◀──────────────────┴── iptables-restore, ipset
//
// The package deletes only configuration that is marked as Towtank's (see package host), or that Antrea's agent left
// behind. State that the kernel cannot mark, such as the original values of sysctls and the MAC addresses that Towtank
// set, is kept in Config.StateFile until the next boot.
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
	"towtank/datapath/ctscan"
	"towtank/datapath/host"
)

// Config selects the network namespace that a Host manages, and the callbacks that receive its events.
type Config struct {
	// Netns is the path of the network namespace, or its name below /run/netns. If it is empty, the Host uses the
	// current namespace.
	Netns string
	// StateFile is the path of the file for state that the kernel cannot store. The file must not survive a reboot, so
	// put it below /run. Required.
	StateFile string
	// Post runs a function in the caller's loop. Required.
	Post func(func())
	// Address and Link are called through Post for each existing address or link, and then for each change. They may be
	// nil.
	Address func(datapath.AddressEvent)
	Link    func(datapath.LinkEvent)
	// LocalRoutes is called through Post with the local routes, at the start and after each change. It may be nil.
	LocalRoutes func(datapath.LocalRoutesEvent)
	// Networks is called through Post with the node's subnets and default routes, at the start if it has any, and after
	// each change. It may be nil.
	Networks func(datapath.NetworksEvent)
	// Routes is called through Post after other software has changed routes or policy rules. It may be nil.
	Routes func(ctscan.RoutesEvent)
	// Gone is called through Post when one of Towtank's routes, policy rules or neighbours is removed, whether by this
	// Host or by another program. It is also called when another program removes Towtank's netfilter rules, and when
	// forwarding is turned off or an rp_filter sysctl that Towtank has set changes. It may be nil.
	Gone func(datapath.GoneEvent)
	// WireGuard is called through Post when the WireGuard link's public key or handshakes change. It may be nil.
	WireGuard func(datapath.WireGuardEvent)
	// Foreign is called with the text of each ipset or member that has a Towtank name, but a type or option that
	// Towtank never uses. Such sets are left alone unless they must be replaced; see applySets. Foreign is called once
	// for each text, on the worker and not through Post. It may be nil.
	Foreign func(what string)
}

// commandTimeout limits how long an external program may run, and how long nftCommit waits for a reply.
const commandTimeout = 30 * time.Second

// Host implements datapath.Host for one network namespace. Changes to the node's configuration run in order on a worker
// goroutine, whose thread is locked in that namespace. Conntrack entries are flushed and restored on separate threads.
// Completion callbacks and kernel events reach the caller through Config.Post.
type Host struct {
	cfg             Config
	ns              netns.NsHandle
	state           *state
	health          map[uint16]*healthServer // by port; worker only
	noLeftovers     bool                     // Antrea's agent has left nothing; worker only
	reportedForeign map[string]bool          // texts already passed to Config.Foreign; worker only
	// packetSocket is the AF_PACKET socket for announcing IPs, or 0 until the first announcement. Worker only.
	packetSocket int
	quit         chan struct{}
	workerDone   chan struct{}
	// lastRestoreEnd is the time, as given by sinceStart, at which our last iptables update ended. During an update, it
	// is commandTimeout after the update's start.
	lastRestoreEnd   atomic.Int64
	sysctls          sync.Map               // last written or dumped value of each of our sysctls, by name
	localRoutesDirty atomic.Bool            // a read of the local routes is queued for the worker
	networksDirty    atomic.Bool            // a read of the subnets and default routes is queued for the worker
	networks         datapath.NetworksEvent // the last one that the worker has posted

	mu      sync.Mutex
	wake    *sync.Cond
	work    []func()
	flushes flushQueue
	closed  bool
	// changedRoutes has the networks for the call of Config.Routes that is queued, if any.
	changedRoutes ctscan.Scope

	wireGuard wireGuard

	keepsAddressProto bool // the kernel was seen to store IFA_PROTO for addresses; worker only

}

// Open returns a Host for the network namespace cfg.Netns. It starts the worker goroutine that changes the kernel's
// state, and subscribes to the kernel's notifications about links, addresses, routes and netfilter rules.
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
	wireGuardErr := <-entered
	watchErr := retryInterruptedDump(func() error { return h.watch(nil) })
	goneErr := h.watchGone()
	h.enqueue(func() { entered <- retryInterruptedDump(h.postNetworks) })
	networksErr := <-entered
	if err := errors.Join(wireGuardErr, watchErr, goneErr, networksErr); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// openNetns opens a network namespace, given its path or its name below /run/netns. An empty string selects the current
// namespace.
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

// dupNetns returns a duplicate handle of the node's namespace, which stays valid if the Host is closed meanwhile. The
// caller must close the handle. After Close, dupNetns returns os.ErrClosed.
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

// Close waits for the Host's worker goroutine to finish the queued work. Then it stops watching the kernel, and closes
// the health check listeners and the Host's other sockets.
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

// runWorker is the Host's worker goroutine. It enters the node's network namespace, and sends the resulting error or
// nil to startResult. After a success, it runs the queued functions in order until Close.
//
// The goroutine never unlocks its OS thread. So the thread exits with the goroutine, and is not reused in the wrong
// namespace.
func (h *Host) runWorker(startResult chan<- error) {
	defer close(h.workerDone)
	runtime.LockOSThread()
	if err := netns.Set(h.ns); err != nil {
		startResult <- fmt.Errorf("enter network namespace %s: %w", h.cfg.Netns, err)
		return
	}
	startResult <- nil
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

// enqueue queues the function f to run on the Host's worker goroutine, inside the node's network namespace. After
// Close, the function is dropped.
func (h *Host) enqueue(f func()) {
	h.mu.Lock()
	if !h.closed {
		h.work = append(h.work, f)
	}
	h.mu.Unlock()
	h.wake.Signal()
}

// inNetns switches the calling thread to the network namespace with the given name or path, runs the function f, and
// switches back to the node's namespace. It panics if it cannot switch back. If the name is empty, f runs without a
// switch.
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
		// Continuing would apply the node's changes to the Pod. A restarted process begins in the right namespace.
		panic(fmt.Sprintf("leave network namespace %s: %v", name, returnErr))
	}
	return err
}

// runCommand runs a program in the network namespace of the calling thread, and returns the program's standard output.
// If the program fails, the error contains its standard error. The calling goroutine must be locked to its OS thread.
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

// Apply implements datapath.Host. It applies the operations to the kernel in the background, and passes one result for
// each operation to the callback done. An operation that fails does not block the others.
//
// Operations run in order, except that all iptables operations run when the first of them is reached. They form one
// transaction for each IP family and table. Consecutive ipset operations are also applied together.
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

// apply applies the operations to the kernel, and returns the error of each operation in the same order. It must run on
// the Host's worker goroutine.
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

// retryInterruptedDump calls the function f, and calls it again as long as it returns netlink.ErrDumpInterrupted. That
// error means that the kernel's state changed while netlink was listing it, so the list may be incomplete. The retries
// use exponential backoff, and stop after about a second.
func retryInterruptedDump(f func() error) error {
	err := f()
	for wait := time.Millisecond; errors.Is(err, netlink.ErrDumpInterrupted) && wait < time.Second; wait *= 2 {
		time.Sleep(wait)
		err = f()
	}
	return err
}

// objectOf returns the object that an operation is about: op.New, or op.Old for a deletion.
func objectOf(op datapath.Op) datapath.Object {
	if op.New != nil {
		return op.New
	}
	return op.Old
}

// applyOne creates, updates or deletes one object on the node, such as a link or a route. It does not handle iptables
// and ipsets, whose operations are applied in batches.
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
		return errors.New("a leftover can only be deleted, not created")
	}
	return fmt.Errorf("kind %s is not a host object", objectOf(op).Kind())
}
