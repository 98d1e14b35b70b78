package controlplane

import (
	"os/exec"
	"runtime"
	"syscall"
)

// runChild runs c so that the kernel kills it when this process exits, even after SIGKILL. The child has its own
// process group, so Ctrl-C does not reach it before Stop does.
func runChild(c *exec.Cmd) error {
	runtime.LockOSThread() // Pdeathsig is sent when the thread that started the child exits
	defer runtime.UnlockOSThread()
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return c.Run()
}
