//go:build linux

package linux

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// tupleMatcher has the tuples that select the conntrack entries to flush.
type tupleMatcher struct {
	// exact has the tuples without a wildcard. After a route has moved, there may be one for every flow of the node.
	exact     map[datapath.Tuple]bool
	wildcards []datapath.Tuple
}

func (m *tupleMatcher) add(t datapath.Tuple) {
	isICMP := t.Proto == unix.IPPROTO_ICMP || t.Proto == unix.IPPROTO_ICMPV6 // its entries have the port 0 too
	hasPorts := isICMP || (t.Frontend.Port() != 0 && t.Backend.Port() != 0)
	hasAddresses := t.Frontend.IsValid() && t.Backend.IsValid() && t.Source.IsValid() && t.As.IsValid()
	if t.Proto != 0 && hasPorts && hasAddresses {
		m.exact[t] = true
	} else {
		m.wildcards = append(m.wildcards, t)
	}
}

// matches reports whether any of the tuples selects the conntrack entry e. A tuple's zone must equal the entry's
// zone. Any other field of a tuple is a wildcard if it is zero, including the port of the frontend or backend.
func (m *tupleMatcher) matches(e datapath.ConntrackEntry) bool {
	addrMatches := func(have, want netip.Addr) bool { return !want.IsValid() || have == want }
	endpointMatches := func(have, want netip.AddrPort) bool {
		if !want.Addr().IsValid() {
			return true
		}
		return have.Addr() == want.Addr() && (want.Port() == 0 || have.Port() == want.Port())
	}
	for _, t := range m.wildcards {
		protoMatches := t.Proto == 0 || t.Proto == e.Proto
		if t.Zone == e.Zone && protoMatches &&
			endpointMatches(e.OrigDst, t.Frontend) && endpointMatches(e.ReplySrc, t.Backend) &&
			addrMatches(e.OrigSrc.Addr(), t.Source) && addrMatches(e.ReplyDst.Addr(), t.As) {
			return true
		}
	}
	return m.exact[datapath.Tuple{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc,
		Source: e.OrigSrc.Addr(), As: e.ReplyDst.Addr()}]
}

// flushQueue holds the tuples and callbacks of the pending FlushConntrack calls.
type flushQueue struct {
	tuples  []datapath.Tuple
	done    []func(error)
	running bool // flushAll is running or scheduled
}

// FlushConntrack implements datapath.Host. It deletes the conntrack entries that the given tuples select. A tuple may
// specify any conntrack zone.
//
// A flush reads the kernel's whole conntrack table, so it runs on a separate thread and calls are batched. A batch
// holds the calls made during one event of the caller's event loop, or while an earlier flush is running. The calls of
// a batch share one read of the table and receive the same error.
func (h *Host) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	h.mu.Lock()
	idle := !h.flushes.running
	h.flushes = flushQueue{append(h.flushes.tuples, tuples...), append(h.flushes.done, done), true}
	h.mu.Unlock()
	if idle {
		h.cfg.Post(func() { go h.flushAll() })
	}
}

// enterNodeNetns locks the calling goroutine to its OS thread, and moves the thread into the node's network namespace.
// The thread is never unlocked, so it exits with the goroutine.
func (h *Host) enterNodeNetns() error {
	runtime.LockOSThread()
	ns, err := h.dupNetns()
	if err != nil {
		return err
	}
	return errors.Join(netns.Set(ns), ns.Close())
}

// flushAll serves the pending FlushConntrack calls in batches, and returns when the queue is empty.
func (h *Host) flushAll() {
	enterErr := h.enterNodeNetns()
	for {
		h.mu.Lock()
		all := h.flushes
		h.flushes = flushQueue{running: len(all.done) > 0}
		h.mu.Unlock()
		if len(all.done) == 0 {
			return
		}
		err := enterErr
		if err == nil {
			err = retryInterruptedDump(func() error { return flush(all.tuples) })
		}
		for _, done := range all.done {
			h.cfg.Post(func() { done(err) })
		}
	}
}

// flush deletes the conntrack entries that match any of the given tuples. A tuple without any address is compared only
// with IPv6 entries. flush works in the network namespace of the calling thread.
func flush(tuples []datapath.Tuple) error {
	var errs []error
	byFamily := map[int]*tupleMatcher{}
	for _, t := range tuples {
		fam := family(cmp.Or(t.Frontend.Addr(), t.Backend.Addr(), t.Source, t.As))
		if byFamily[fam] == nil {
			byFamily[fam] = &tupleMatcher{exact: map[datapath.Tuple]bool{}}
		}
		byFamily[fam].add(t)
	}
	for _, fam := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		if byFamily[fam] == nil {
			continue
		}
		var toDelete [][]byte
		err := eachEntry(fam, func(e datapath.ConntrackEntry, attrs []byte) {
			if byFamily[fam].matches(e) {
				toDelete = append(toDelete, slices.Clone(attrs))
			}
		})
		for _, attrs := range toDelete {
			err = cmp.Or(err, deleteEntry(fam, attrs))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("flush conntrack: %w", err))
		}
	}
	return errors.Join(errs...)
}

// DumpConntrack implements datapath.Host. It passes the IPv4 and IPv6 entries of conntrack zone 0 to the callback done.
// It reads on a separate thread, so that a large table does not delay writes.
func (h *Host) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	go func() {
		if err := h.enterNodeNetns(); err != nil {
			h.cfg.Post(func() { done(nil, err) })
			return
		}
		var out []datapath.ConntrackEntry
		var errs []error
		for _, fam := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
			err := eachEntry(fam, func(e datapath.ConntrackEntry, _ []byte) {
				if e.Zone == 0 {
					out = append(out, e)
				}
			})
			if err != nil {
				errs = append(errs, fmt.Errorf("dump conntrack: %w", err))
			}
		}
		h.cfg.Post(func() { done(out, errors.Join(errs...)) })
	}()
}
