// Package conntrack tunes the size and timeouts of the kernel's conntrack table, as kube-proxy does, for agents that
// replace kube-proxy. Real and simulated agents both call [Tune].
package conntrack

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// The defaults of kube-proxy's configuration, section conntrack.
const (
	entriesPerCore        = 32768
	minEntries            = 131072
	maxEntries            = 1048576
	tcpEstablishedSeconds = 24 * 60 * 60
	tcpCloseWaitSeconds   = 60 * 60
	entriesPerHashBucket  = 4
)

// The defaults of Linux (nf_conntrack_proto_tcp.c).
const (
	linuxEstablishedSeconds = 5 * 24 * 60 * 60
	linuxCloseWaitSeconds   = 60
)

// Sysctls reads and writes sysctls by names such as net.netfilter.nf_conntrack_max.
type Sysctls interface {
	Sysctl(name string) (string, error)
	SetSysctl(name, value string) error
}

// Tune sets the size and the TCP timeouts of the conntrack table to kube-proxy's defaults for the given number of CPU
// cores. It never lowers a size, and changes a timeout only if it has Linux's default value. It attempts all writes,
// and joins their errors.
func Tune(s Sysctls, cores int) error {
	entries := min(max(minEntries, entriesPerCore*cores), maxEntries)
	atLeast := func(least int) func(int) int { return func(now int) int { return max(now, least) } }
	replace := func(old, with int) func(int) int {
		return func(now int) int {
			if now == old {
				return with
			}
			return now
		}
	}
	return errors.Join(
		update(s, "max", atLeast(entries)),
		update(s, "buckets", atLeast(entries/entriesPerHashBucket)),
		update(s, "tcp_timeout_established", replace(linuxEstablishedSeconds, tcpEstablishedSeconds)),
		update(s, "tcp_timeout_close_wait", replace(linuxCloseWaitSeconds, tcpCloseWaitSeconds)),
	)
}

// update reads the sysctl net.netfilter.nf_conntrack_SUFFIX, and calls the function adjust to compute a new value from
// the current value. It writes the new value if the two differ. A current value of 0 is never changed, because for
// nf_conntrack_max it means no limit.
func update(s Sysctls, suffix string, adjust func(now int) int) error {
	name := "net.netfilter.nf_conntrack_" + suffix
	text, err := s.Sysctl(name)
	if err != nil {
		return err
	}
	now, err := strconv.Atoi(strings.TrimSpace(text))
	if err != nil {
		return fmt.Errorf("reading %s: %w", name, err)
	}
	if now == 0 || adjust(now) == now {
		return nil
	}
	return s.SetSysctl(name, strconv.Itoa(adjust(now)))
}
