//go:build !linux

package controlplane

import "os/exec"

// runChild runs c. Unlike on Linux, the child survives if this process is killed.
func runChild(c *exec.Cmd) error { return c.Run() }
