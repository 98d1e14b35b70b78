//go:build linux

package netns

import (
	"towtank/agent/config"
	"towtank/internal/e2e/prereq"
)

// platform describes the datapath and the kernel features that are available to real nodes.
type platform struct {
	// backend is "kernel" on the kernel datapath, and "netns" on the userspace datapath.
	backend string
	// has reports whether the kernel has an optional feature. It is only called on the kernel datapath.
	has func(prereq.Feature) bool
}

func thisPlatform() platform {
	return platform{backend: backend(), has: func(f prereq.Feature) bool { return f.Probe() == nil }}
}

// missingFeature returns why a step that needs the kernel datapath and feature f cannot run, or "" if it can.
func (p platform) missingFeature(f prereq.Feature) string {
	switch {
	case p.backend != "kernel":
		return f.Name + " need the kernel datapath"
	case !p.has(f):
		return "the kernel has no " + f.Name
	}
	return ""
}

// missingWireGuard returns why nodes cannot run with an encryption mode, or "" if they can. On the userspace datapath,
// the agent refuses encryption before it needs WireGuard.
func (p platform) missingWireGuard(mode string) string {
	if mode == "" || mode == config.EncryptionOff || p.backend != "kernel" {
		return ""
	}
	return p.missingFeature(prereq.WireGuard)
}
