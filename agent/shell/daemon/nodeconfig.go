//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/boundary/restart"
	"towtank/agent/config"
	"towtank/agent/config/nodeconfig"
	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/datapath/linux"
)

// nodeConfig derives the agent's configuration from the settings and the Node object. It also returns the resource
// version of that Node. It retries most failures until ctx ends, for example while the Node has no Pod CIDRs. It fails
// at once if settings.File.Validate rejects the settings, or if the API server denies access to the Node.
func nodeConfig(ctx context.Context, o Options, lacks *shell.Lacks) (*config.Config, uint64, error) {
	if err := o.Settings.Validate(); err != nil {
		return nil, 0, err
	}
	var cidrs []netip.Prefix
	waiting := waitLog{log: o.Log.WithValues("node", o.Node), message: "Cannot configure the node's network yet"}
	for failures, haveCIDRs := 0, false; ; {
		node, err := o.Kube.CoreV1().Nodes().Get(ctx, o.Node, metav1.GetOptions{})
		if err == nil && !haveCIDRs {
			cidrs, err = serviceCIDRs(ctx, o, nodeconfig.InternalIPs(node))
			haveCIDRs = err == nil
		}
		if err == nil {
			var c *config.Config
			if c, err = configOf(o.Settings, node, o.findAddress, o.listAddresses); err == nil {
				c.ServiceCIDRs = cidrs
				c.Thresholds = o.Thresholds
				return c, boundary.VersionOf(node), nil
			}
		} else if apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) {
			return nil, 0, err
		}
		waiting.failed(err, time.Now())
		lacks.Say("NodeNotReady", "The node's network cannot be configured: "+err.Error())
		if status := apierrors.APIStatus(nil); errors.As(err, &status) && status.Status().Code >= 500 {
			failures = min(failures+1, 5) // back off from a failing server, up to 32 s
		} else {
			failures = 0
		}
		for range 1 << failures {
			if !waitToRetry(ctx) {
				return nil, 0, err
			}
		}
	}
}

// configOf builds and validates the agent's configuration from the given settings and Node. The function find
// returns the local links that have one of the Node's addresses, and list returns the addresses of a link.
func configOf(s *settings.File, node *corev1.Node, find nodeconfig.Find, list nodeconfig.List) (*config.Config, error) {
	c := &config.Config{Settings: s.Settings}
	node, err := nodeconfig.WithOwnAddresses(node, list)
	if err != nil {
		return nil, err
	}
	if err := nodeconfig.Learn(c, node, find); err != nil {
		return nil, err
	}
	if err := nodeconfig.UseTransportInterface(c, node, list); err != nil {
		return nil, err
	}
	c.Defaults()
	return c, c.Validate()
}

// findAddress returns the links in the node's network namespace that have the given IP address, ordered by link index.
// It implements nodeconfig.Find.
func (o *Options) findAddress(ip netip.Addr) ([]nodeconfig.Place, error) {
	h, err := netlinkHandle(o.Netns)
	if err != nil {
		return nil, err
	}
	defer h.Close()
	addresses, err := h.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("addresses: %w", err)
	}
	slices.SortStableFunc(addresses, func(a, b netlink.Addr) int { return a.LinkIndex - b.LinkIndex })
	var places []nodeconfig.Place
	for _, a := range addresses {
		if x, ok := netip.AddrFromSlice(a.IP); !ok || x.Unmap() != ip {
			continue
		}
		l, err := h.LinkByIndex(a.LinkIndex)
		if err != nil {
			return nil, fmt.Errorf("link of %s: %w", ip, err)
		}
		ones, _ := a.Mask.Size()
		places = append(places,
			nodeconfig.Place{Subnet: netip.PrefixFrom(ip, ones), Link: l.Attrs().Name, MTU: l.Attrs().MTU})
	}
	return places, nil
}

// listAddresses returns the addresses of the named link in the node's network namespace. It implements nodeconfig.List.
func (o *Options) listAddresses(name string) ([]nodeconfig.Place, error) {
	h, err := netlinkHandle(o.Netns)
	if err != nil {
		return nil, err
	}
	defer h.Close()
	links, err := h.LinkList()
	if err != nil {
		return nil, fmt.Errorf("links: %w", err)
	}
	byIndex := map[int]*netlink.LinkAttrs{}
	for _, link := range links {
		if a := link.Attrs(); name == nodeconfig.AllLinks || a.Name == name || slices.Contains(a.AltNames, name) {
			byIndex[a.Index] = a
		}
	}
	if len(byIndex) == 0 {
		return nil, nodeconfig.ErrNoLink
	}
	addresses, err := h.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("addresses: %w", err)
	}
	added, err := o.addedAddresses()
	if err != nil {
		return nil, err
	}
	const unfit = unix.IFA_F_DEPRECATED | unix.IFA_F_TEMPORARY | unix.IFA_F_DADFAILED
	var places []nodeconfig.Place
	for _, a := range addresses {
		link := byIndex[a.LinkIndex]
		if link == nil {
			continue
		}
		ip, _ := netip.AddrFromSlice(a.IP)
		ip = ip.Unmap()
		ones, _ := a.Mask.Size()
		places = append(places, nodeconfig.Place{
			Subnet: netip.PrefixFrom(ip, ones), Link: link.Name, MTU: link.MTU,
			IsAdded: slices.Contains(added, ip), IsUnfit: ip.Is6() && a.Flags&unfit != 0,
		})
	}
	return places, nil
}

// addedAddresses returns the addresses that Towtank has added in the node's network namespace.
func (o *Options) addedAddresses() (added []netip.Addr, err error) {
	err = fmt.Errorf("cannot enter the network namespace %s", o.Netns)
	runInNetns(o.Netns, func() bool {
		added, err = linux.AddedAddresses(filepath.Join(o.StateDir, "state.json"))
		return true
	})
	return added, err
}

// restartOnChange returns a wrapper of the given event handler. The wrapper stops the agent with restart.ErrNeeded if
// the configuration cfg no longer matches the node, or if the API server was restored from a backup. After that, the
// wrapper drops all events.
func (n *node) restartOnChange(cfg *config.Config, handle func(any)) func(any) {
	requestRestart := func(err error) {
		n.restarting = true
		n.stop(err)
	}
	watcher := &nodeconfig.Watcher{
		Config: cfg, Version: n.nodeVersion, Find: n.o.findAddress, List: n.o.listAddresses, Clock: n.clock,
		Restart: requestRestart,
	}
	var versions restart.Versions
	return func(ev any) {
		if err := versions.Check(ev); err != nil {
			requestRestart(err)
		} else if !n.restarting && watcher.Handle(ev) {
			handle(ev)
		}
	}
}
