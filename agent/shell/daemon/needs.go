package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/ovs"
)

// Preflight says what the node lacks for an agent, and writes nothing. It waits for Open vSwitch until ctx ends.
func Preflight(ctx context.Context, o Options) error {
	if err := checkKernel(); err != nil {
		return err
	}
	var lastErr error
	for {
		sw, err := ovs.ConnectContext(ctx, ovs.Config{Bridge: o.Bridge, Database: o.Database, OpenFlow: o.OpenFlow,
			Control: o.Control, Post: func(func()) {}})
		if err == nil {
			defer sw.Close()
			return checkDatapath(o.Settings, sw.Features())
		}
		if lastErr == nil || ctx.Err() == nil {
			lastErr = err
		}
		if !waitToRetry(ctx) {
			return fmt.Errorf("bridge %s of Open vSwitch, which needs the module openvswitch: %w", o.Bridge, lastErr)
		}
	}
}

// awaitKernel returns when the kernel has what the agent needs: somebody may load a module.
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

func checkKernel() error {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return fmt.Errorf("the version of Linux: %w", err)
	}
	if err := checkRelease(unix.ByteSliceToString(u.Release[:])); err != nil {
		return err
	}
	if _, _, err := netlink.IpsetProtocol(); err != nil { // the kernel loads the module for the question
		return fmt.Errorf("the module ip_set does not answer: %w", err)
	}
	for _, e := range requiredExtensions {
		if err := e.check(); err != nil {
			return err
		}
	}
	return nil
}

// kernelChecksTCPWindows reports whether Linux is older than 5.11, see ovs.Config.
func kernelChecksTCPWindows() bool {
	var u unix.Utsname
	var major, minor int
	if err := unix.Uname(&u); err != nil {
		return true
	}
	_, err := fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &major, &minor)
	return err != nil || major < 5 || (major == 5 && minor < 11)
}

// checkDatapath says what the kernel lacks for the tunnels of its own datapath. Without settings, the defaults count.
func checkDatapath(s *Settings, f datapath.Features) error {
	c, err := cmp.Or(s, &Settings{}).file().Config()
	if err != nil {
		return err
	}
	if c.Encrypts() {
		if err := checkEncryption(f); err != nil {
			return fmt.Errorf("encryption %s: %w", c.Encryption, err)
		}
	}
	c.Defaults()
	if f.Datapath != "system" || !c.HasTunnel() {
		return nil
	}
	return errors.Join(notrack.check(), checkTunnelModule(c.Tunnel))
}

// checkEncryption says why the node cannot encrypt its tunnels.
func checkEncryption(f datapath.Features) error {
	if f.Datapath != "system" {
		return fmt.Errorf("found the datapath %s of Open vSwitch, need the kernel's (system)", f.Datapath)
	}
	if _, err := netlink.GenlFamilyGet("wireguard"); err != nil { // the kernel loads the module for the question
		return fmt.Errorf("the module wireguard is missing: %w", err)
	}
	return nil
}

// checkRelease refuses a release of Linux that is too old. One that cannot be read may try.
func checkRelease(release string) error {
	var major, minor int
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err == nil && (major < 5 || (major == 5 && minor < 10)) {
		return fmt.Errorf("found Linux %s, need 5.10 or later", release)
	}
	return nil
}
