package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"github.com/vishvananda/netns"
)

// The defaults of kube-proxy's configuration, section conntrack.
const (
	conntrackPerCore       = 32768
	conntrackMin           = 131072
	tcpEstablishedSeconds  = 24 * 60 * 60
	tcpCloseWaitSeconds    = 60 * 60
	conntrackPerHashBucket = 4
)

// The defaults of Linux (nf_conntrack_proto_tcp.c).
const (
	linuxEstablishedSeconds = 5 * 24 * 60 * 60
	linuxCloseWaitSeconds   = 60
)

// tuneConntrack does for conntrack what kube-proxy would do, if the agent replaces it. A failure is only logged: in a
// container, as with kind, the size of the table belongs to the machine and is read-only.
func tuneConntrack(o Options) {
	if !o.Settings.ProxyAll || o.Settings.TuneConntrack != nil && !*o.Settings.TuneConntrack {
		return
	}
	err := inNamespace(o.Netns, func() error { return setConntrack("/proc/sys/net/netfilter", runtime.NumCPU()) })
	if err != nil {
		o.Log.Info("Some conntrack sysctls keep their values; set them on the machine if you need them", "err", err)
	}
}

// setConntrack writes the sysctls in dir. It never lowers a size, and keeps a timeout that someone has changed.
func setConntrack(dir string, cores int) error {
	entries := max(conntrackMin, conntrackPerCore*cores)
	atLeast := func(least int) func(int) int { return func(now int) int { return max(now, least) } }
	replace := func(old, with int) func(int) int {
		return func(now int) int {
			if now == old {
				return with
			}
			return now
		}
	}
	update := func(name string, next func(int) int) error {
		return updateSysctl(filepath.Join(dir, "nf_conntrack_"+name), next)
	}
	return errors.Join(
		update("max", atLeast(entries)),
		update("buckets", atLeast(entries/conntrackPerHashBucket)),
		update("tcp_timeout_established", replace(linuxEstablishedSeconds, tcpEstablishedSeconds)),
		update("tcp_timeout_close_wait", replace(linuxCloseWaitSeconds, tcpCloseWaitSeconds)),
	)
}

// updateSysctl writes a number only if it changes. It keeps 0, which means that nf_conntrack_max sets no limit.
func updateSysctl(path string, next func(now int) int) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	now, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	if now == 0 || next(now) == now {
		return nil
	}
	return os.WriteFile(path, []byte(strconv.Itoa(next(now))), 0o644)
}

// inNamespace calls f in a named network namespace; "" is that of the process.
func inNamespace(name string, f func() error) error {
	if name == "" {
		return f()
	}
	ns, err := netns.GetFromName(name)
	if err != nil {
		return fmt.Errorf("network namespace %s: %w", name, err)
	}
	defer func() { _ = ns.Close() }()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that no other goroutine gets the thread
		err := netns.Set(ns)
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}
