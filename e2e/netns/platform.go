//go:build linux

package netns

import (
	"towtank/agent/config"
	"towtank/e2e/machine/prereq"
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

// missingFeature returns the reason why a scenario step that needs kernel feature f cannot run, or "" if the step can
// run. Such a step also needs the kernel datapath.
func (p platform) missingFeature(f prereq.Feature) string {
	switch {
	case p.backend != "kernel":
		return f.Name + " need the kernel datapath"
	case !p.has(f):
		return "the kernel has no " + f.Name
	}
	return ""
}

// missingWireGuard returns a reason to skip the scenario if the given encryption mode needs WireGuard and the kernel
// lacks it. Otherwise it returns "". It always returns "" on the userspace datapath, because there the agent refuses
// encryption before it needs WireGuard.
func (p platform) missingWireGuard(mode string) string {
	if mode == "" || mode == config.EncryptionOff || p.backend != "kernel" {
		return ""
	}
	return p.missingFeature(prereq.WireGuard)
}
