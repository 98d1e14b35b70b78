package controlplane

import (
	"os/exec"
	"runtime"
	"syscall"
)

// runChild runs the command c and waits for it. The kernel kills the child when this process exits, even after SIGKILL.
// The child has its own process group, so that Ctrl-C does not end it before Plane.Stop does.
func runChild(c *exec.Cmd) error {
	runtime.LockOSThread() // Pdeathsig is sent when the thread that started the child exits
	defer runtime.UnlockOSThread()
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return c.Run()
}
