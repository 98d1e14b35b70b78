package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/vishvananda/netns"

	"towtank/agent/services/conntrack"
)

// tuneConntrack sets the conntrack sysctls that kube-proxy would set, if the agent replaces kube-proxy and tuning is
// not disabled. A failure is only logged: in a container, as with kind, the size of the table belongs to the machine
// and is read-only.
func tuneConntrack(o Options) {
	if !o.Settings.ProxyAll || !o.Settings.TuneConntrack {
		return
	}
	const files = sysctlFiles("/proc/sys/net/netfilter")
	err := inNamespace(o.Netns, func() error { return conntrack.Tune(files, countCPUs("/sys/devices/system/cpu")) })
	if err != nil {
		o.Log.Info("Failed to set some conntrack sysctls; set them on the host if you need them", "err", err)
	}
}

// countCPUs returns the number of online CPUs of the node, from the sysfs directory dir. runtime.NumCPU is only a lower
// bound, because the agent's container may be confined to fewer CPUs.
func countCPUs(dir string) int {
	all, _ := filepath.Glob(filepath.Join(dir, "cpu[0-9]*", "topology")) // only online CPUs have "topology"
	return max(len(all), runtime.NumCPU())
}

// sysctlFiles reads and writes the net.netfilter sysctls as files. The string value is the directory of those files.
type sysctlFiles string

func (dir sysctlFiles) path(name string) string {
	return filepath.Join(string(dir), strings.TrimPrefix(name, "net.netfilter."))
}

func (dir sysctlFiles) Sysctl(name string) (string, error) {
	text, err := os.ReadFile(dir.path(name))
	return string(text), err
}

func (dir sysctlFiles) SetSysctl(name, value string) error {
	return os.WriteFile(dir.path(name), []byte(value), 0o644)
}

// inNamespace calls f in the named network namespace. An empty name means the namespace of the process.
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
