//go:build linux

package namespace

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Available returns an error if this process cannot create network namespaces. Root in a container often cannot.
func Available() error {
	if os.Geteuid() != 0 {
		return errors.New("it needs root")
	}
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and the namespace ends with the thread
		result <- unix.Unshare(unix.CLONE_NEWNET)
	}()
	if err := <-result; err != nil {
		return fmt.Errorf("it needs root with the right to create network namespaces: %w", err)
	}
	return nil
}
