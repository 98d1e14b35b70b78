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

	"towtank/datapath"
)

// tupleMatcher selects entries by tuples.
type tupleMatcher []datapath.Tuple

// matches reports whether a tuple selects an entry. What a tuple leaves out it selects whatever it is: its frontend,
// its backend, the port of either.
func (m tupleMatcher) matches(e datapath.ConntrackEntry) bool {
	is := func(have, want netip.AddrPort) bool {
		return !want.Addr().IsValid() || (have.Addr() == want.Addr() && (want.Port() == 0 || have.Port() == want.Port()))
	}
	for _, t := range m {
		if t.Zone == e.Zone && (t.Proto == 0 || t.Proto == e.Proto) &&
			is(e.OrigDst, t.Frontend) && is(e.ReplySrc, t.Backend) &&
			(!t.Source.IsValid() || t.Source == e.OrigSrc.Addr()) && (!t.As.IsValid() || t.As == e.ReplyDst.Addr()) {
			return true
		}
	}
	return false
}

// flushQueue are the calls of FlushConntrack that wait.
type flushQueue struct {
	tuples  []datapath.Tuple
	done    []func(error)
	running bool // or about to
}

// FlushConntrack implements datapath.Host, also for other zones than 0. A flush reads the kernel's whole table. So it
// has a thread of its own, and the calls of one event of the caller's loop share a reading, and its error, with all
// that wait for the last one to end.
func (h *Host) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	h.mu.Lock()
	idle := !h.flushes.running
	h.flushes = flushQueue{append(h.flushes.tuples, tuples...), append(h.flushes.done, done), true}
	h.mu.Unlock()
	if idle {
		h.cfg.Post(func() { go h.flushAll() })
	}
}

// enterNodeNetns moves the calling goroutine into the node's namespace. Its thread stays there, and ends with it.
func (h *Host) enterNodeNetns() error {
	runtime.LockOSThread()
	ns, err := h.dupNetns()
	if err != nil {
		return err
	}
	return errors.Join(netns.Set(ns), ns.Close())
}

// flushAll flushes until no call waits.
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

func flush(tuples []datapath.Tuple) error {
	var errs []error
	byFamily := map[int]tupleMatcher{}
	for _, t := range tuples {
		fam := family(cmp.Or(t.Frontend.Addr(), t.Backend.Addr(), t.Source, t.As))
		byFamily[fam] = append(byFamily[fam], t)
	}
	for _, fam := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		if len(byFamily[fam]) == 0 {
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

func (h *Host) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	h.enqueue(func() {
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
	})
}
