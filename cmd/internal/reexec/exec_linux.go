package reexec

import (
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// deathSignal is the signal that this process gets when its parent dies (PR_GET_PDEATHSIG), or 0. Only the main thread
// has this attribute. The value is therefore read during package initialisation, which runs on the main thread.
var deathSignal = func() (signal int32) {
	_, _, _ = unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_PDEATHSIG, uintptr(unsafe.Pointer(&signal)), 0) // 0 on failure
	return signal
}()

// execSelf executes this program again with the same arguments, environment and parent-death signal. It returns only if
// that fails.
func execSelf() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(deathSignal), 0, 0, 0); err != nil {
		return err
	}
	return syscall.Exec(self, os.Args, os.Environ())
}
