//go:build linux

// Package namespace creates the network namespaces of tests. Their sysctls have the values in sysctl.conf, whatever
// the host's are. Each namespace has a marker, so that it can be deleted safely if its process is killed.
package namespace

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/vishvananda/netns"

	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
)

// mountDir is where named namespaces are mounted, as in ip-netns(8).
const mountDir = "/run/netns"

// prepareMountDir makes /run/netns a mount point, if it is not one yet, by adding and deleting a namespace with ip
// netns. Call it before creating a namespace. The first "ip netns add" on a machine duplicates the mounts below
// /run/netns, so a namespace that existed before then could never be deleted completely.
var prepareMountDir = sync.OnceValue(func() error {
	if mounts, _ := os.ReadFile("/proc/self/mountinfo"); bytes.Contains(mounts, []byte(" "+mountDir+" ")) {
		return nil
	}
	name := cleanup.Prefix(os.Getpid()) + "first"
	if err := marker.MarkNamespace(name); err != nil {
		return err
	}
	if out, err := exec.Command("ip", "netns", "add", name).CombinedOutput(); err != nil {
		return errors.Join(fmt.Errorf("ip netns add: %w: %s", err, bytes.TrimSpace(out)), Delete(name))
	}
	return Delete(name)
})

// Add creates a named namespace, like ip netns add.
func Add(name string) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with the goroutine
		result <- AddAndEnter(name)
	}()
	return <-result
}

// AddAndEnter creates a named namespace, and moves the calling thread into it. The caller must have locked the thread,
// and must never unlock it, even after an error.
func AddAndEnter(name string) error {
	if err := prepareMountDir(); err != nil {
		return err
	}
	path := filepath.Join(mountDir, name)
	if _, err := os.Lstat(path); err == nil { // an existing namespace must not get a marker
		return fmt.Errorf("%s: %w", path, fs.ErrExist)
	}
	if err := marker.MarkNamespace(name); err != nil {
		return err
	}
	handle, err := netns.NewNamed(name)
	if err != nil {
		return errors.Join(err, marker.UnmarkNamespace(name))
	}
	if err := errors.Join(handle.Close(), resetSysctls()); err != nil {
		return errors.Join(err, Delete(name))
	}
	return nil
}

// Delete deletes a named network namespace, and the marker file that records it as created by a test. It is not an
// error if the namespace does not exist.
func Delete(name string) error {
	if err := netns.DeleteNamed(name); err != nil {
		// A process that was killed while it created the namespace may have left a file without a mount, or no file.
		removeErr := os.Remove(filepath.Join(mountDir, name))
		if removeErr != nil && !errors.Is(removeErr, fs.ErrNotExist) {
			return fmt.Errorf("deleting network namespace %s: %w", name, err)
		}
	}
	return marker.UnmarkNamespace(name)
}
