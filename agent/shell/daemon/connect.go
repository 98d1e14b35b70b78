//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/linux"
	"towtank/datapath/ovs"
)

// open connects to Open vSwitch and the kernel.
func (n *node) open(ctx context.Context, uplink string) (err error) {
	if err := n.openSwitch(ctx, uplink); err != nil {
		return err
	}
	err = awaitKernel(ctx, n.o, n.lacks, func() error { return checkDatapath(n.o.Settings, n.sw.Features()) })
	if err != nil {
		return err
	}
	// Retry, because netlink dumps are interrupted while links are being added or removed, as when many Pods start.
	for {
		if err := n.openKernel(); !errors.Is(err, netlink.ErrDumpInterrupted) || !waitToRetry(ctx) {
			return err
		}
	}
}

func (n *node) openSwitch(ctx context.Context, uplink string) (err error) {
	if n.sw, err = n.connect(ctx, uplink); err != nil {
		return err
	}
	n.closers = append(n.closers, n.sw.Close)
	n.postSynced(state.Ports)
	return nil
}

func (n *node) openKernel() (err error) {
	n.kernel, err = linux.Open(linux.Config{
		Netns: n.o.Netns, StateFile: filepath.Join(n.o.StateDir, "state.json"), Post: n.q.Post,
		Address: func(e datapath.AddressEvent) { n.handle(e) }, Link: func(e datapath.LinkEvent) { n.handle(e) },
		Gone: func(e datapath.GoneEvent) { n.handle(e) }, Routes: func(e ctscan.RoutesEvent) { n.handle(e) },
		WireGuard: func(e datapath.WireGuardEvent) {
			n.wireGuard = e
			n.handle(e)
		},
		LocalRoutes: func(e datapath.LocalRoutesEvent) {
			n.localRoutes = e.Dsts
			n.handle(e)
		},
		Networks: func(e datapath.NetworksEvent) {
			n.networks = e
			n.handle(e)
		},
		Foreign: func(what string) {
			n.o.Log.Info("Ignoring an ipset that has a Towtank name but was not created by Towtank", "ipset", what)
		},
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.kernel.Close)
	n.postSynced(state.Links, state.Addresses)
	return nil
}

// known returns the agent's record of the object with the key k, or nil. During Uninstall, there is no agent.
func (n *node) known(k datapath.Key) datapath.Object {
	if n.loop == nil {
		return nil
	}
	return n.loop.Env().Store.Known(k)
}

// connect connects to Open vSwitch, retrying until it succeeds or ctx ends.
func (n *node) connect(ctx context.Context, uplink string) (*ovs.Switch, error) {
	o := &n.o
	waiting := waitLog{log: o.Log.WithValues("bridge", o.Bridge), message: "Waiting for Open vSwitch"}
	for {
		sw, err := ovs.Connect(ctx, ovs.Config{
			Bridge: o.Bridge, Database: o.Database, OpenFlow: o.OpenFlow, Control: o.Control, Post: n.q.Post,
			Offload: o.Settings.HardwareOffload, ChecksWindows: kernelChecksTCPWindows(),
			Port:       func(e datapath.PortEvent) { n.handle(e) },
			Disconnect: func(e datapath.DisconnectEvent) { n.handle(e) },
			PacketIn:   n.packetIn,
			Known:      n.known,
			Strange: func(err error) {
				o.Log.Error(err, "Failed to parse some conntrack entries; UDP and SCTP connections among them will "+
					"not be flushed")
			},
			LearnedTables: []uint8{pipeline.TableAffinity}, MostLearned: n.maxLearnedFlows,
			// Tunnel traffic leaves through a bridge whose local port has the node's address, so the bridge has the
			// same name as the uplink.
			Neighbour: (&neighbourResolver{ns: o.Netns, uplink: uplink}).find, NeighbourBridge: uplink,
		})
		if err == nil {
			n.sharedSwitch.Store(sw)
			n.lacks.Resolve("OpenVSwitchMissing")
			return sw, nil
		}
		if lacksSwitchModule(ctx, *o) {
			err = errNoSwitchModule
		}
		waiting.failed(err, time.Now())
		n.lacks.Say("OpenVSwitchMissing", "Open vSwitch does not answer, or has no bridge "+o.Bridge+": "+err.Error())
		if !waitToRetry(ctx) {
			return nil, err
		}
	}
}

// netlinkHandle opens a netlink handle in the named network namespace, or in the namespace of the process if ns is
// empty.
func netlinkHandle(ns string) (*netlink.Handle, error) {
	if ns == "" {
		return netlink.NewHandle(unix.NETLINK_ROUTE)
	}
	h, err := netns.GetFromName(ns)
	if err != nil {
		return nil, fmt.Errorf("network namespace %s: %w", ns, err)
	}
	defer func() { _ = h.Close() }()
	return netlink.NewHandleAt(h, unix.NETLINK_ROUTE)
}
