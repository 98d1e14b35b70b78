package pods

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
)

// limitedConnectivity is the CNI STATUS error code which means that running containers are affected too (CNI 1.1.0,
// "STATUS"). The agent returns this code if the node has Pods and Open vSwitch has been unreachable for
// switchGracePeriod, which is longer than a restart of Open vSwitch takes. While the node has Pods, this is the only
// STATUS error of the agent that the CNI plugin passes on to the runtime.
const (
	limitedConnectivity = 51
	switchGracePeriod   = 10 * time.Second
)

// handleStatus answers a CNI STATUS request. Success means that an ADD would be processed. STATUS does not fail when
// the Pod addresses run out; only ADD does. A failed STATUS would make Kubernetes treat the node as having no network,
// and evict the running Pods.
func (p *Pods) handleStatus(req *boundary.CNIRequest) {
	switch {
	case p.noSwitch && p.wanted.Len() > 0 && p.env.Clock.Now().Sub(p.noSwitchSince) >= switchGracePeriod:
		req.Reply(failed(limitedConnectivity, "Open vSwitch has not answered for %s", switchGracePeriod))
	case p.noSwitch:
		req.Reply(failed(boundary.CNIPluginNotAvailable, "Open vSwitch does not answer"))
	case !p.networkReady():
		req.Reply(failed(boundary.CNIPluginNotAvailable, "the node's network is not ready"))
	default:
		req.Reply(boundary.CNIReply{})
	}
}

// deferredGC is a CNI GC request that waits until the agent has restored the sandboxes that existed at its start.
type deferredGC struct {
	req   *boundary.CNIRequest
	timer boundary.Timer
}

// runDeferredGCs handles the CNI GC requests that arrived early, once the agent has restored the sandboxes that existed
// at its start.
func (p *Pods) runDeferredGCs() {
	if len(p.deferredGCs) == 0 || !p.isRestored() {
		return
	}
	list := p.deferredGCs
	p.deferredGCs = nil
	for _, w := range list {
		w.timer.Stop()
		p.handleGC(w.req)
	}
}

// defaultNetwork is the network name in Towtank's own CNI configuration. It is assumed for sandboxes of earlier
// versions, which did not record a network name.
const defaultNetwork = "towtank"

// handleGC answers a CNI GC request. It issues a DEL for every sandbox of the request's network that the request does
// not list as valid. It spares a sandbox with an ADD or CHECK in progress. If the agent allocates the addresses on that
// network, handleGC also frees the unused ones. It answers only when all that is done, because an IPAM plugin may then
// give the addresses to other containers.
func (p *Pods) handleGC(req *boundary.CNIRequest) {
	if !p.isRestored() {
		w := &deferredGC{req: req}
		w.timer = p.env.Clock.AfterFunc(addTimeout, boundary.Work, func() {
			p.deferredGCs = slices.DeleteFunc(p.deferredGCs, func(x *deferredGC) bool { return x == w })
			req.Reply(failed(boundary.CNITryAgainLater, "the node's existing state was not restored within %s",
				addTimeout))
		})
		p.deferredGCs = append(p.deferredGCs, w)
		return
	}
	keep := slices.Concat(req.Valid, p.activeAttachments())
	var lost []boundary.Attachment
	first, others := false, false // whether this network has primary interfaces, and whether others do
	all := p.sandboxes()
	for _, unit := range reads.Keys(p.terminating.Keyed, strings.Compare) {
		all = append(all, p.terminating.Get(unit))
	}
	for _, s := range all {
		here := cmp.Or(s.Network, defaultNetwork) == req.Network
		if s.First() {
			first = first || here
			others = others || !here
		}
		inUse := slices.ContainsFunc(p.calls[s.Attachment], func(c *call) bool { return c.req.Verb != boundary.CNIDel })
		if here && !inUse && !slices.Contains(req.Valid, s.Attachment) {
			p.logRemoval(s, "CNI GC does not list it as valid")
			lost = append(lost, s.Attachment)
		}
		keep = append(keep, s.Attachment) // its DEL frees its address
	}
	reply := afterAll(len(lost)+1, req.Reply)
	if others && !first {
		reply(boundary.CNIReply{}) // The agent allocates no addresses on this network.
	} else {
		p.env.IPAM.GC(keep, nil, func(err error) { reply(ipamReply(err)) })
	}
	for _, a := range lost {
		p.HandleCNI(&boundary.CNIRequest{Verb: boundary.CNIDel, Attachment: a, Reply: reply})
	}
}

// afterAll returns a function that collects n CNI replies. After the last one, that function passes the first error, or
// else success, to the given callback.
func afterAll(n int, reply func(boundary.CNIReply)) func(boundary.CNIReply) {
	var err *boundary.CNIError
	return func(r boundary.CNIReply) {
		err = cmp.Or(err, r.Err)
		n--
		if n == 0 {
			reply(boundary.CNIReply{Err: err})
		}
	}
}

// advanceCheck advances a CHECK. It compares the request's prevResult with the sandbox, and the container's side of the
// link with the desired state.
func (c *call) advanceCheck() {
	p := c.p
	s := c.sandbox()
	prev := c.req.PrevResult
	if p.noSwitch {
		// The known ports and flows are stale, and the switch may not be forwarding.
		c.answer(failed(boundary.CNITryAgainLater, "Open vSwitch does not answer"))
		return
	}
	if s == nil && !p.isRestored() {
		return // The agent has just started, and has not restored the sandboxes yet.
	}
	switch {
	case s == nil:
		c.answer(failed(boundary.CNIUnknownContainer, "container %s has no interface %s", c.req.ContainerID,
			c.req.Ifname))
		return
	case prev == nil:
		c.answer(failed(boundary.CNIUnsupportedField, "prevResult is missing"))
		return
	case prev.Ifname != c.req.Ifname:
		c.answer(failed(boundary.CNIInvalidNetworkConfig, "prevResult has interface %s, not %s", prev.Ifname,
			c.req.Ifname))
		return
	}
	if c.phase != waiting {
		return
	}
	if err := p.compare(s, prev); err != nil {
		c.answer(failed(boundary.CNICheckInterface, "%v", err))
		return
	}
	link, isWanted := p.env.Store.Wanted(datapath.Key{Kind: datapath.KindLink, Name: s.HostIf}).(host.Link)
	if !isWanted {
		return // known, but not rendered yet
	}
	// Until a restarted agent has listed the Pods, the link is from the node's dump, and lacks the container's side.
	if link.Peer == "" && s.Netns != "" {
		mac, _ := openflow.ParseMAC(s.MAC) // sandboxOf has validated it
		peer, err := p.renderer.peer(s, host.MAC(mac))
		if err != nil {
			c.answer(failed(boundary.CNICheckInterface, "%v", err))
			return
		}
		link.Peer = peer.String()
	}
	c.phase = checking
	p.env.Host.Check(link, func(err error) {
		if c.phase == answered {
			return // The call has timed out.
		}
		r := boundary.CNIReply{}
		if err != nil {
			r = failed(boundary.CNICheckInterface, "%v", err)
		}
		c.answer(r)
		p.advanceAll()
		p.env.Wake()
	})
}

func (p *Pods) compare(s *state.Sandbox, prev *boundary.CNIResult) error {
	var errs []error
	differ := func(what, got, want string) {
		if got != want {
			errs = append(errs, fmt.Errorf("%s: prevResult has %s, but the sandbox has %s", what, got, want))
		}
	}
	if s.Netns != "" { // Antrea's agent does not record it.
		differ("sandbox", prev.Netns, s.Netns)
	}
	differ("MAC address", prev.MAC, s.MAC)
	differ("host interface", prev.HostInterface, s.HostIf)
	for _, ip := range s.IPs {
		if !slices.Contains(prev.IPs, ip) {
			errs = append(errs, fmt.Errorf("address %s is not in prevResult", ip))
		}
	}
	if p.view.OFPorts.Get(s.HostIf) == 0 {
		errs = append(errs, fmt.Errorf("port %s is not in the bridge", s.HostIf))
	}
	unit := s.Unit()
	for _, o := range p.env.Store.Objects(unit) {
		known := p.env.Store.Known(o.Key())
		if !datapath.IsEffect(o.Kind()) && (known == nil || known.String() != o.String()) {
			errs = append(errs, fmt.Errorf("%s is missing from the node or differs from the desired state", o.Key()))
		}
	}
	return errors.Join(errs...)
}
