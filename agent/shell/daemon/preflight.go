package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/modes"
	"towtank/datapath/ovs"
	"towtank/datapath/ovsdb/database"
)

// Preflight returns an error if the node lacks a prerequisite of the agent, such as a kernel module. It does not change
// the node's network configuration, but its checks may make the kernel load modules. It waits for Open vSwitch until
// ctx ends, unless the bridge needs a kernel module that is missing.
func Preflight(ctx context.Context, o Options) error {
	if err := checkKernel(); err != nil {
		return err
	}
	var lastErr error
	for {
		sw, err := ovs.Connect(ctx, ovs.Config{Bridge: o.Bridge, Database: o.Database, OpenFlow: o.OpenFlow,
			Control: o.Control, Post: func(func()) {}})
		if err == nil {
			defer sw.Close()
			return checkDatapath(o.Settings, sw.Features())
		}
		if lacksSwitchModule(ctx, o) {
			return errNoSwitchModule
		}
		if lastErr == nil {
			o.Log.Info("Waiting for Open vSwitch", "bridge", o.Bridge, "reason", err)
		}
		if lastErr == nil || ctx.Err() == nil {
			lastErr = err
		}
		if !waitToRetry(ctx) {
			return fmt.Errorf("bridge %s of Open vSwitch, which needs the module openvswitch: %w", o.Bridge, lastErr)
		}
	}
}

// errNoSwitchModule has the same text as the message of deploy/towtank-ovs.
var errNoSwitchModule = errors.New("the kernel module openvswitch is missing: install it on the node, or set the " +
	"chart value ovs.datapath=netdev and delete the towtank-ovs Pods (see docs/reference/nodes.md)")

// lacksSwitchModule reports whether the bridge is configured for the kernel datapath, although the kernel has none. It
// needs only the database of Open vSwitch, and returns false if that does not answer.
func lacksSwitchModule(ctx context.Context, o Options) bool {
	db, err := database.Open(ctx, database.Config{Network: "unix", Address: o.Database, Bridge: o.Bridge})
	if err != nil {
		return false
	}
	defer db.Close()
	if db.DatapathType() != modes.KernelDatapath {
		return false
	}
	_, err = netlink.GenlFamilyGet("ovs_datapath") // this request also loads the module
	return errors.Is(err, unix.ENOENT)
}

// awaitKernel repeats the function check until it returns nil, because an administrator may still load a missing kernel
// module. Meanwhile it reports the failure in Events on the Node. If ctx ends first, it returns the last error.
func awaitKernel(ctx context.Context, o Options, lacks *shell.Lacks, check func() error) error {
	for logged := false; ; logged = true {
		err := check()
		if err == nil {
			return nil
		}
		if !logged {
			o.Log.Error(err, "This node cannot run the agent")
		}
		lacks.Say("KernelUnfit", "This node cannot run the agent: "+err.Error())
		if !waitToRetry(ctx) {
			return err
		}
	}
}

// checkKernel returns an error if Linux is too old, lacks ipset, or fails the check for one of requiredExtensions.
func checkKernel() error {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return fmt.Errorf("the version of Linux: %w", err)
	}
	if err := checkRelease(unix.ByteSliceToString(u.Release[:])); err != nil {
		return err
	}
	if _, _, err := netlink.IpsetProtocol(); err != nil { // this request also loads the module
		return fmt.Errorf("the kernel module ip_set is not available (on RHEL 10 and its derivatives, install the "+
			"package kernel-modules-extra-%s): %w", unix.ByteSliceToString(u.Release[:]), err)
	}
	for _, e := range requiredExtensions {
		if err := e.check(); err != nil {
			return err
		}
	}
	return nil
}

// kernelChecksTCPWindows reports whether the kernel datapath treats TCP packets outside the window as invalid, as Linux
// does before 5.11. It returns true if the version is unknown. See ovs.Config.ChecksWindows.
func kernelChecksTCPWindows() bool {
	var u unix.Utsname
	var major, minor int
	if err := unix.Uname(&u); err != nil {
		return true
	}
	_, err := fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &major, &minor)
	isOld := major < 5 || (major == 5 && minor < 11)
	return err != nil || isOld
}

// checkDatapath returns an error if the node cannot provide the encryption that the settings request. If the settings
// use tunnels and Open vSwitch has the kernel datapath, it also returns an error if a kernel module for the tunnels is
// missing. s may be nil.
func checkDatapath(s *settings.File, f datapath.Features) error {
	c := config.Config{Settings: cmp.Or(s, &settings.File{}).Settings}
	if c.Encrypts() {
		if err := checkEncryption(f); err != nil {
			return fmt.Errorf("encryption %s: %w", c.Encryption, err)
		}
	}
	c.Defaults()
	if f.Datapath != modes.KernelDatapath || !c.HasTunnel() {
		return nil
	}
	return errors.Join(notrack.check(), checkTunnelModule(c.TunnelType))
}

// checkEncryption returns an error unless the node has the kernel datapath and the wireguard module.
func checkEncryption(f datapath.Features) error {
	if f.Datapath != modes.KernelDatapath {
		return fmt.Errorf("found the datapath %s of Open vSwitch, need the kernel's (system)", f.Datapath)
	}
	if _, err := netlink.GenlFamilyGet("wireguard"); err != nil { // this request also loads the module
		return fmt.Errorf("the module wireguard is missing: %w", err)
	}
	return nil
}

// checkRelease returns an error if the given kernel release, as printed by uname -r, is older than Linux 5.10. It
// returns nil if the string cannot be parsed.
func checkRelease(release string) error {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	tooOld := major < 5 || (major == 5 && minor < 10)
	if err == nil && tooOld {
		return fmt.Errorf("found Linux %s, need 5.10 or later", release)
	}
	return nil
}
