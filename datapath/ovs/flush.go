package ovs

import (
	"strconv"
	"strings"

	"towtank/datapath"
	"towtank/datapath/unixctl"
)

// maxFlushPasses bounds the passes of one flush: entries also go by themselves. Each pass takes most of what is left.
const maxFlushPasses = 8

// FlushConntrack implements datapath.Switch: on the OpenFlow connection, so that it comes after the bundles
// before it.
//
// The userspace datapath deletes entries while it walks their table, and misses some when the table shrinks meanwhile.
// So the flush is repeated as long as the number of entries falls.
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

// countConntrack returns how many entries the userspace datapath has. It is 0 for the kernel's, which does not tell.
func countConntrack(ctl *unixctl.Client) int {
	text, err := ctl.Call("dpctl/ct-get-nconns")
	if err != nil {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(text))
	return n
}
