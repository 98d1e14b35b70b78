//go:build !linux

package controlplane

import "os/exec"

// runChild runs the command c and waits for it. Unlike on Linux, the child survives if this process is killed.
func runChild(c *exec.Cmd) error { return c.Run() }
