package ovs

import (
	"strconv"
	"strings"

	"towtank/datapath"
	"towtank/datapath/unixctl"
)

// maxFlushPasses limits how often FlushConntrack runs the same flush. The flush is repeated while the number of
// conntrack entries falls, but that number also falls when entries expire. A few passes suffice, because each pass
// deletes most of the remaining selected entries.
const maxFlushPasses = 8

// FlushConntrack implements datapath.Switch. It deletes the conntrack entries that the tuples select, and then calls
// done. The request goes over the OpenFlow connection, so the switch handles it after the messages already sent.
//
// The userspace datapath deletes entries while it walks their table, and misses some when the table shrinks meanwhile.
// So the flush is repeated while the number of entries falls, for at most maxFlushPasses passes.
func (s *Switch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	answer := func(err error) { s.cfg.Post(func() { done(err) }) }
	of, _, ctl, err := s.conns()
	if err != nil {
		answer(err)
		return
	}
	go func() {
		result := make(chan error, 1)
		before := countConntrack(ctl)
		for pass := 1; ; pass++ {
			of.flush(tuples, func(err error) { result <- err })
			if err := <-result; err != nil || before == 0 || pass == maxFlushPasses {
				answer(err)
				return
			}
			after := countConntrack(ctl)
			if after == 0 || after >= before {
				answer(nil)
				return
			}
			before = after
		}
	}()
}

// countConntrack returns the number of conntrack entries in the userspace datapath. It returns 0 on an error, and for
// the kernel datapath, which does not report the number.
func countConntrack(ctl *unixctl.Client) int {
	text, err := ctl.Call("dpctl/ct-get-nconns")
	if err != nil {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(text))
	return n
}
