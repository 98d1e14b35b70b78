// Command towtank-cni is the CNI plugin. It forwards every call to the node's agent over a Unix socket, and prints the
// agent's result. If the network configuration names an IPAM plugin, towtank-cni calls the IPAM plugin too. towtank-cni
// keeps no state. Start reading at the function add.
package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/agent/boundary"
	"towtank/agent/cnicall"
	"towtank/agent/netconf"
	ours "towtank/lib/version"
)

// podArgs holds the Pod's identity, which the kubelet passes in CNI_ARGS.
type podArgs struct {
	types.CommonArgs
	K8S_POD_NAMESPACE types.UnmarshallableString //nolint:revive // the names are the field's
	K8S_POD_NAME      types.UnmarshallableString //nolint:revive // the names are the field's
	K8S_POD_UID       types.UnmarshallableString //nolint:revive // the names are the field's
}

// callTimeout limits each request to the agent, except STATUS. The agent answers an ADD within 30 s.
const callTimeout = 60 * time.Second

// statusTimeout is how long a CNI STATUS call waits for an agent that accepts connections but does not answer or is not
// ready. The timeout is short because the container runtime's own status call waits for this plugin, and kubeadm gives
// the runtime only 2 s.
const statusTimeout = time.Second

// addRetryTimeout is how long an ADD is retried while the plugin cannot connect to the agent. After a boot, the kubelet
// creates Pods before the agent has started, and it would wait 10 s before retrying a Pod that failed.
const addRetryTimeout = 30 * time.Second

// retryInterval is the pause between two attempts to call the agent.
const retryInterval = 200 * time.Millisecond

func main() {
	about := "towtank-cni version " + ours.String()
	if len(os.Args) == 2 && os.Args[1] == "--version" {
		fmt.Println(about)
		return
	}
	skel.PluginMainFuncs(skel.CNIFuncs{
		Add: add, Del: func(a *skel.CmdArgs) error { return forward(boundary.CNIDel, a) }, Check: check,
		GC: func(a *skel.CmdArgs) error { return forward(boundary.CNIGC, a) }, Status: status,
	}, version.All, about)
}

// parseRequest parses the network configuration and the arguments of a CNI call, and builds the request for the agent.
func parseRequest(command boundary.CNIVerb, args *skel.CmdArgs) (*netconf.Config, *cnicall.Request, error) {
	c, err := netconf.Parse(args.StdinData)
	if err != nil {
		return nil, nil, err
	}
	if c.Socket == "" {
		c.Socket = cnicall.DefaultSocket
	}
	if err := version.ParsePrevResult(&c.PluginConf); err != nil {
		return nil, nil, types.NewError(types.ErrDecodingFailure, "prevResult: "+err.Error(), "")
	}
	var pod podArgs
	if args.Args != "" {
		if err := types.LoadArgs(args.Args, &pod); err != nil {
			return nil, nil, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_ARGS: "+err.Error(), "")
		}
	}
	call := &cnicall.Request{
		Command: string(command), Network: c.Name, ContainerID: args.ContainerID, Netns: args.Netns,
		Ifname:       args.IfName,
		PodNamespace: string(pod.K8S_POD_NAMESPACE), PodName: string(pod.K8S_POD_NAME),
		PodUID: string(pod.K8S_POD_UID),
	}
	if args.IfName != boundary.FirstInterface {
		call.Wire = c.Wire()
	}
	for _, v := range c.ValidAttachments {
		call.Valid = append(call.Valid, boundary.Attachment{ContainerID: v.ContainerID, Ifname: v.IfName})
	}
	return c, call, nil
}

// send executes a CNI request by calling the agent. If the network configuration c names an IPAM plugin, netconf.Call
// decides when that plugin runs. The plugin's input is the raw configuration conf.
//
// An error code in the reply becomes a CNI error. ipamResult is nil unless an IPAM plugin has handled an ADD.
func send(
	c *netconf.Config, call *cnicall.Request, conf []byte,
) (result *boundary.CNIResult, ipamResult *current.Result, err error) {
	agent := func(verb boundary.CNIVerb, g *boundary.Given, done func(boundary.CNIReply)) {
		request := *call
		request.Command = string(verb)
		request.Given = g
		done(callWithRetry(verb, func() *cnicall.Answer {
			a := callAgent(c.Socket, request)
			if verb == boundary.CNIStatus && isUnavailable(a) && hasPods() {
				return &cnicall.Answer{}
			}
			return a
		}).Reply())
	}
	var ipam netconf.IPAM
	if c.Delegates() {
		ipam = func(verb boundary.CNIVerb) (*boundary.Given, error) {
			r, err := delegate(verb, c.IPAM.Type, conf)
			if r == nil || err != nil {
				return nil, err
			}
			ipamResult = r
			return netconf.GivenOf(r)
		}
	}
	netconf.Call(boundary.CNIVerb(call.Command), ipam, agent, func(r boundary.CNIReply) {
		result = r.Result
		if r.Err != nil {
			err = types.NewError(uint(r.Err.Code), r.Err.Msg, "")
		}
	})
	return result, ipamResult, err
}

// callWithRetry calls callOnce, which sends one request to the agent, and returns the last answer. Only two CNI verbs
// are retried:
//   - ADD, for up to addRetryTimeout, while connecting to the agent fails.
//   - STATUS, for up to statusTimeout, while the agent accepts connections but is not ready.
func callWithRetry(verb boundary.CNIVerb, callOnce func() *cnicall.Answer) *cnicall.Answer {
	began := time.Now()
	shouldRetry := func(a *cnicall.Answer) bool {
		switch verb {
		case boundary.CNIAdd:
			return a.Unheard && time.Since(began) < addRetryTimeout
		case boundary.CNIStatus:
			return isUnavailable(a) && !a.Unheard && time.Since(began) < statusTimeout
		}
		return false
	}
	a := callOnce()
	for shouldRetry(a) {
		time.Sleep(retryInterval)
		a = callOnce()
	}
	return a
}

// callAgent sends one request to the agent's socket, with the timeout for the request's verb.
func callAgent(socket string, r cnicall.Request) *cnicall.Answer {
	limit := callTimeout
	if r.Command == string(boundary.CNIStatus) {
		limit = statusTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return cnicall.Send(ctx, socket, r)
}

// isUnavailable reports whether the answer's code is "try again later" or "plugin not available". A call that fails to
// reach the agent also has the code "try again later".
func isUnavailable(a *cnicall.Answer) bool {
	return a.Code == boundary.CNITryAgainLater || a.Code == boundary.CNIPluginNotAvailable
}

// hasPods reports whether this node has a Pod's network interface that an agent has set up.
//
// On such a node, CNI STATUS succeeds even while the agent is unavailable, because running Pods need no agent for their
// traffic. A failing STATUS would make the node NotReady. Kubernetes would then remove the Pods from their Services at
// once, and later evict them.
func hasPods() bool {
	links, _ := netlink.LinkList() // a partial list from an interrupted dump is good enough
	return slices.ContainsFunc(links, func(l netlink.Link) bool {
		owner, ours := strings.CutPrefix(l.Attrs().Alias, linkAliasPrefix)
		return ours && strings.Contains(owner, "/")
	})
}

// linkAliasPrefix starts the alias of every link that the agent owns (host.AliasPrefix). For a Pod's link,
// CONTAINER/INTERFACE follows the prefix.
const linkAliasPrefix = "towtank:"

// delegate runs the named IPAM plugin as the CNI specification describes. The plugin is looked up in CNI_PATH, and
// receives the network configuration conf and this process's environment. Only an ADD returns a result.
func delegate(verb boundary.CNIVerb, plugin string, conf []byte) (*current.Result, error) {
	ctx := context.Background() // the container runtime kills a call that takes too long
	switch verb {
	case boundary.CNIAdd:
		r, err := invoke.DelegateAdd(ctx, plugin, conf, nil)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", plugin, err)
		}
		return current.NewResultFromResult(r)
	case boundary.CNIDel:
		return nil, invoke.DelegateDel(ctx, plugin, conf, nil)
	case boundary.CNICheck:
		return nil, invoke.DelegateCheck(ctx, plugin, conf, nil)
	case boundary.CNIGC:
		return nil, invoke.DelegateGC(ctx, plugin, conf, nil)
	}
	return nil, invoke.DelegateStatus(ctx, plugin, conf, nil)
}

// forward handles a CNI call that has no result, by sending it to the agent.
func forward(verb boundary.CNIVerb, args *skel.CmdArgs) error {
	c, call, err := parseRequest(verb, args)
	if err != nil {
		return err
	}
	_, _, err = send(c, call, args.StdinData)
	return err
}

// status handles CNI STATUS by forwarding it to the agent. If the network configuration is invalid, status fails
// without calling the agent.
func status(args *skel.CmdArgs) error {
	if err := netconf.Check(args.StdinData, args.IfName); err != nil {
		return err
	}
	return forward(boundary.CNIStatus, args)
}

// add handles CNI ADD: it sends the request to the agent, and prints the result.
//
// If the network configuration has a prevResult, another plugin has already created the Pod's interface. In that case
// add passes the existing interface to the agent. It then prints the other plugin's result, with missing details filled
// in.
func add(args *skel.CmdArgs) error {
	if err := netconf.Check(args.StdinData, args.IfName); err != nil {
		return err
	}
	c, call, err := parseRequest(boundary.CNIAdd, args)
	if err != nil {
		return err
	}
	var prev *current.Result
	if c.PrevResult != nil {
		if err := c.Behind(); err != nil {
			return err
		}
		if prev, err = previousResult(c); err != nil {
			return err
		}
		podEnd, hostEnd, hops, err := inspectVeth(args)
		if err != nil {
			return types.NewError(types.ErrInvalidNetworkConfig, "prevResult: "+err.Error(), "")
		}
		completeResult(prev, args.IfName, podEnd, hostEnd)
		if call.Prev, err = answerOf(prev, args.IfName); err != nil {
			return err
		}
		call.Prev.HostInterface = hostEnd.Name // some plugins also list other host devices in their result
		call.Prev.Gateways = append(call.Prev.Gateways, hops...)
	}
	if c.DeviceID != "" {
		if call.Device, err = netconf.FindDevice(netconf.Sysfs, c.DeviceID); err != nil {
			return types.NewError(types.ErrInvalidNetworkConfig, "network configuration: deviceID: "+err.Error(), "")
		}
	}
	result, ipamResult, err := send(c, call, args.StdinData)
	if err != nil {
		return err
	}
	if prev != nil { // the agent has not changed the interface
		return types.PrintResult(prev, c.CNIVersion)
	}
	r := resultOf(result)
	r.Interfaces[1].PciID = c.DeviceID
	if ipamResult != nil {
		r.DNS = ipamResult.DNS
		for _, ip := range r.IPs {
			for _, g := range ipamResult.IPs {
				if g.Address.IP.Equal(ip.Address.IP) {
					// The static IPAM plugin compares the gateway in a CHECK. The routes name the gateway that is
					// really used.
					ip.Gateway = g.Gateway
				}
			}
		}
	}
	return types.PrintResult(r, c.CNIVersion)
}

// resultOf converts the agent's result to a CNI result. It lists the host's interface first, then the container's.
func resultOf(a *boundary.CNIResult) *current.Result {
	containerIndex := 1
	r := &current.Result{
		CNIVersion: current.ImplementedSpecVersion,
		Interfaces: []*current.Interface{{Name: a.HostInterface}, {Name: a.Ifname, Mac: a.MAC, Sandbox: a.Netns}},
	}
	for i, p := range a.IPs {
		ip := &current.IPConfig{Interface: &containerIndex, Address: ipNet(p)}
		if i < len(a.Gateways) {
			ip.Gateway = a.Gateways[i].AsSlice()
			_, anywhere, _ := net.ParseCIDR(map[bool]string{false: "0.0.0.0/0", true: "::/0"}[p.Addr().Is6()])
			r.Routes = append(r.Routes, &types.Route{Dst: *anywhere, GW: ip.Gateway})
		}
		r.IPs = append(r.IPs, ip)
	}
	for _, x := range a.Routes {
		r.Routes = append(r.Routes, &types.Route{Dst: ipNet(x.Dst), GW: x.Via.AsSlice()})
	}
	return r
}

func ipNet(p netip.Prefix) net.IPNet {
	return net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// check handles CNI CHECK. It sends prevResult to the agent for verification.
func check(args *skel.CmdArgs) error {
	c, call, err := parseRequest(boundary.CNICheck, args)
	if err != nil {
		return err
	}
	if c.PrevResult == nil {
		return types.NewError(boundary.CNIUnsupportedField, "prevResult is missing", "")
	}
	prev, err := previousResult(c)
	if err != nil {
		return err
	}
	if call.Prev, err = answerOf(prev, args.IfName); err != nil {
		return err
	}
	_, _, err = send(c, call, args.StdinData)
	return err
}

// previousResult converts the prevResult of c to the current CNI result type.
func previousResult(c *netconf.Config) (*current.Result, error) {
	r, err := current.NewResultFromResult(c.PrevResult)
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "prevResult: "+err.Error(), "")
	}
	return r, nil
}

// isDefaultRoute reports whether a route's destination is nil or a prefix of length 0.
func isDefaultRoute(to *net.IPNet) bool {
	if to == nil {
		return true
	}
	ones, _ := to.Mask.Size()
	return ones == 0
}

// completeResult adds two details to another plugin's result r, if r lacks them: the MAC address of the container's
// interface ifname, and the host's end of the veth pair. The details then appear in the result of the plugin chain, and
// in the prevResult of a later CHECK.
func completeResult(r *current.Result, ifname string, podEnd, hostEnd *netlink.LinkAttrs) {
	for _, x := range r.Interfaces {
		if x.Sandbox != "" && x.Name == ifname && x.Mac == "" {
			x.Mac = podEnd.HardwareAddr.String()
		}
	}
	if !slices.ContainsFunc(r.Interfaces, func(x *current.Interface) bool { return x.Sandbox == "" }) {
		r.Interfaces = append(r.Interfaces, &current.Interface{Name: hostEnd.Name, Mac: hostEnd.HardwareAddr.String()})
	}
}

// inspectVeth returns both ends of the container's veth pair. It also returns the next hops of the default routes
// through the container's interface, because some plugins omit them from their result.
//
// It returns an error if the interface is not a veth, if the peer is not on the node, or if the peer is in a Linux
// bridge. For example, the parent of a macvlan is the node's uplink, and using the uplink as a Pod's port would
// disconnect the node.
func inspectVeth(args *skel.CmdArgs) (podEnd, hostEnd *netlink.LinkAttrs, hops []netip.Addr, err error) {
	ns, err := netns.GetFromPath(args.Netns)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("%s: %w", args.Netns, err)
	}
	defer func() { _ = ns.Close() }()
	h, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("%s: %w", args.Netns, err)
	}
	defer h.Close()
	l, err := h.LinkByName(args.IfName)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("%s in %s: %w", args.IfName, args.Netns, err)
	}
	if l.Type() != "veth" {
		return nil, nil, nil, fmt.Errorf(
			"found %s of type %s, allowed: veth, with a dedicated peer device on the node",
			args.IfName, l.Type())
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := h.RouteList(l, family)
		if err != nil {
			return nil, nil, nil, fmt.Errorf("routes of %s in %s: %w", args.IfName, args.Netns, err)
		}
		for _, r := range routes {
			if hop, ok := netip.AddrFromSlice(r.Gw); ok && isDefaultRoute(r.Dst) {
				hops = append(hops, hop.Unmap())
			}
		}
	}
	podEnd = l.Attrs()
	other, err := netlink.LinkByIndex(podEnd.ParentIndex)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("the host's end of %s: %w", args.IfName, err)
	}
	hostEnd = other.Attrs()
	if other.Type() != "veth" || hostEnd.ParentIndex != podEnd.Index {
		return nil, nil, nil, fmt.Errorf("the veth peer of %s is not on the node", args.IfName)
	}
	if hostEnd.MasterIndex != 0 {
		if m, err := netlink.LinkByIndex(hostEnd.MasterIndex); err == nil && m.Type() == "bridge" {
			return nil, nil, nil, fmt.Errorf(
				"found %s, the host's end of %s, in bridge %s; it must not be attached to a bridge",
				hostEnd.Name, args.IfName, m.Attrs().Name)
		}
	}
	return podEnd, hostEnd, hops, nil
}

// answerOf converts the CNI result r of an ADD to the agent's format. It copies the container interface named ifname,
// that interface's addresses and gateways, and the name of the first host interface. It ignores all other interfaces.
func answerOf(r *current.Result, ifname string) (*cnicall.Answer, error) {
	a := &cnicall.Answer{}
	at := -1
	for i, x := range r.Interfaces {
		switch {
		case x.Sandbox != "" && x.Name == ifname:
			a.Ifname = x.Name
			a.MAC = x.Mac
			a.Netns = x.Sandbox
			at = i
		case x.Sandbox == "" && a.HostInterface == "":
			a.HostInterface = x.Name
		}
	}
	if at < 0 {
		message := fmt.Sprintf("prevResult has no interface %s in the container", ifname)
		return nil, types.NewError(types.ErrInvalidNetworkConfig, message, "")
	}
	for _, ip := range r.IPs {
		if ip.Interface == nil || *ip.Interface != at {
			continue
		}
		p, err := netconf.PrefixOf(ip.Address)
		if err != nil {
			return nil, types.NewError(types.ErrDecodingFailure, "prevResult: "+err.Error(), "")
		}
		a.IPs = append(a.IPs, p)
		if gw, ok := netip.AddrFromSlice(ip.Gateway); ok {
			a.Gateways = append(a.Gateways, gw.Unmap())
		}
	}
	return a, nil
}
