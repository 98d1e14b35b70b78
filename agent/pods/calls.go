package pods

import (
	"cmp"
	"crypto/sha1" //nolint:gosec // names only
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// The timeouts of CNI calls. addTimeout limits an ADD, a CHECK, and the time that a GC waits for the agent to start.
const (
	addTimeout = 30 * time.Second // after this, the runtime gets a "try again later" error
	podTimeout = 5 * time.Second  // for reading the Pod or its Namespace from the API server
)

// phase is the progress of a CNI call.
type phase int

const (
	waiting    phase = iota // waiting for an earlier call, the node's network or the Pod object
	checking                // a CHECK is inspecting the link
	allocating              // waiting for IPAM to allocate addresses
	wiring                  // the sandbox is wanted, but not realised yet
	removing                // the sandbox is being removed
	freeing                 // waiting for IPAM to release the addresses
	answered
)

// call is one CNI call in progress.
type call struct {
	p     *Pods
	req   *boundary.CNIRequest
	unit  string // the unit of the call's sandbox
	phase phase
	timer boundary.Timer
	// failure is the error that an ADD returns once it has been rolled back.
	failure            *boundary.CNIError
	podRequested       bool // the Pod was requested from the API server
	namespaceRequested bool
	number             int // the order of arrival
	// age becomes the Age of an ADD's sandbox. It is assigned before the IPAM request, because IPAM may answer in any
	// order.
	age int64
	// predecessors are the units of the Pod's vanished sandboxes, whose removal an ADD waits for.
	predecessors []string
}

// HandleCNI validates and starts a CNI request from the container runtime. It answers through req.Reply, possibly
// later. Calls for the same attachment run one after the other, and a DEL aborts the earlier ADDs and CHECKs.
func (p *Pods) HandleCNI(req *boundary.CNIRequest) {
	switch req.Verb {
	case boundary.CNIStatus:
		p.handleStatus(req)
		return
	case boundary.CNIGC:
		p.handleGC(req)
		return
	}
	if req.ContainerID == "" || strings.HasPrefix(req.ContainerID, "-") {
		req.Reply(failed(boundary.CNIInvalidEnv, "CNI_CONTAINERID %q: want a name that does not begin with '-'",
			req.ContainerID))
		return
	}
	if req.Ifname == "" || len(req.Ifname) > 15 {
		req.Reply(failed(boundary.CNIInvalidEnv, "CNI_IFNAME %q: want 1 to 15 characters", req.Ifname))
		return
	}
	if req.Verb == boundary.CNIAdd && !req.First() {
		if err := p.checkWire(req.Wire); err != nil {
			req.Reply(failed(boundary.CNIInvalidNetworkConfig, "network configuration: %v", err))
			return
		}
	}
	if d := req.Device; req.Verb == boundary.CNIAdd && d != nil && d.Name == "" && !p.mayHaveSandbox(req.Attachment) {
		req.Reply(failed(boundary.CNIInvalidNetworkConfig,
			"network configuration: deviceID: the virtual function behind %s has no network device on the node: it "+
				"is in use by a container or bound to another driver", d.Representor))
		return
	}
	if req.Verb == boundary.CNIAdd && req.Device != nil && p.isDeviceBeingAdded(req) {
		req.Reply(failed(boundary.CNIInvalidNetworkConfig, "network configuration: deviceID: the virtual function "+
			"behind %s is being added to another container", req.Device.Representor))
		return
	}
	if req.Verb == boundary.CNIAdd && req.Netns == "" {
		req.Reply(failed(boundary.CNIInvalidEnv, "CNI_NETNS is empty"))
		return
	}
	if req.Verb == boundary.CNIDel {
		for _, c := range p.calls[req.Attachment] {
			if c.req.Verb != boundary.CNIDel {
				c.abort("its container is being deleted")
			}
		}
	}
	p.lastCall++
	c := &call{p: p, req: req, unit: unit.Sandbox.Of(req.Attachment), number: p.lastCall}
	p.calls[req.Attachment] = append(p.calls[req.Attachment], c)
	p.hasCalls.Set(req.Attachment, true)
	if req.Verb == boundary.CNIAdd || req.Verb == boundary.CNICheck {
		c.timer = p.env.Clock.AfterFunc(addTimeout, boundary.Work, func() {
			c.abort(fmt.Sprintf("not ready after %s: %s", addTimeout, c.waitReason()))
			p.advanceAll()
			p.env.Wake()
		})
	}
	p.advanceAll()
}

// isDeviceBeingAdded reports whether an ADD in progress for another attachment uses the same device as req.
func (p *Pods) isDeviceBeingAdded(req *boundary.CNIRequest) bool {
	takes := func(c *call) bool {
		return c.req.Verb == boundary.CNIAdd && c.phase != answered && c.failure == nil && c.req.Device != nil &&
			c.req.Device.Representor == req.Device.Representor
	}
	return slices.ContainsFunc(p.activeAttachments(), func(a boundary.Attachment) bool {
		return a != req.Attachment && slices.ContainsFunc(p.calls[a], takes)
	})
}

// mayHaveSandbox reports whether the given attachment has a sandbox. It is also true until the agent has restored the
// sandboxes that existed at its start.
func (p *Pods) mayHaveSandbox(a boundary.Attachment) bool {
	return !p.isRestored() || p.wanted.Get(unit.Sandbox.Of(a)) != nil
}

func failed(code int, format string, args ...any) boundary.CNIReply {
	return boundary.CNIReply{Err: &boundary.CNIError{Code: code, Msg: fmt.Sprintf(format, args...)}}
}

// activeAttachments returns the attachments that have CNI calls in progress. They are sorted by the arrival of each
// attachment's oldest call.
func (p *Pods) activeAttachments() []boundary.Attachment {
	running := make([]*call, 0, len(p.calls))
	for _, calls := range p.calls {
		running = append(running, calls[0])
	}
	slices.SortFunc(running, func(a, b *call) int { return cmp.Compare(a.number, b.number) })
	list := make([]boundary.Attachment, len(running))
	for i, c := range running {
		list[i] = c.req.Attachment
	}
	return list
}

// advanceAll advances every CNI call in progress as far as possible, and removes the calls that have been answered.
func (p *Pods) advanceAll() {
	p.runDeferredGCs()
	for _, a := range p.activeAttachments() {
		for len(p.calls[a]) > 0 {
			c := p.calls[a][0]
			if c.phase != answered {
				c.advance()
			}
			if c.phase != answered {
				break
			}
			p.calls[a] = p.calls[a][1:]
		}
		if len(p.calls[a]) == 0 {
			p.hasCalls.Delete(a)
			delete(p.calls, a)
		}
	}
}

func (c *call) advance() {
	switch c.req.Verb {
	case boundary.CNIAdd:
		c.advanceAdd()
	case boundary.CNIDel:
		c.advanceDel()
	case boundary.CNICheck:
		c.advanceCheck()
	default:
		c.answer(failed(boundary.CNIInvalidEnv, "CNI_COMMAND %q: want ADD, DEL, CHECK, GC or STATUS", c.req.Verb))
	}
}

func (c *call) answer(r boundary.CNIReply) {
	c.phase = answered
	if c.timer != nil {
		c.timer.Stop()
	}
	c.req.Reply(r)
}

// fail starts to roll back a CNI ADD. The runtime gets the given error once the sandbox and its addresses are gone. If
// the ADD has already failed, the first error is kept.
func (c *call) fail(code int, format string, args ...any) {
	if c.failure == nil {
		c.failure = failed(code, format, args...).Err
		c.p.env.Decide("pods/add-failed")
	}
	if s := c.sandbox(); s != nil {
		c.p.removeSandbox(s)
	}
	c.phase = removing
}

func (c *call) sandbox() *state.Sandbox {
	return c.p.wanted.Get(c.unit)
}

// abort fails an unfinished ADD or CHECK with the CNI error "try again later" and the given explanation. An ADD that
// has already created its sandbox is rolled back first. If the ADD is waiting for IPAM to allocate addresses, the
// rollback starts when IPAM answers. An ADD that is already being rolled back keeps its earlier error.
func (c *call) abort(why string) {
	err := failed(boundary.CNITryAgainLater, "%s/%s: %s", c.req.PodNamespace, c.req.PodName, why)
	switch c.phase {
	case waiting, checking:
		c.failure = err.Err
		c.answer(err)
	case allocating:
		c.failure = err.Err
	case wiring:
		c.fail(boundary.CNITryAgainLater, "%s/%s: %s", c.req.PodNamespace, c.req.PodName, why)
	}
}

// waitReason describes what the call is waiting for, for the message after a timeout.
func (c *call) waitReason() string {
	p := c.p
	unit := c.unit
	switch {
	case !p.networkReady():
		return "the node's network is not ready"
	case c.sandbox() != nil && !p.renderer.uplinkReady(c.sandbox()):
		return "its uplink " + c.sandbox().Wire.Uplink + " has no OpenFlow port number"
	case c.phase == waiting && (p.leaks.inFlight > 0 || len(c.predecessors) > 0):
		return "waiting for the release of unused IP addresses"
	case (c.phase == waiting || c.phase == checking) && c.pod() != nil && c.namespace() != nil:
		return "waiting for IPPools to sync"
	case c.phase == waiting || c.phase == checking:
		return "waiting for the Pod object"
	case c.phase == allocating:
		return "waiting for an IP address"
	case c.p.env.Store.UnitPending(unit, datapath.KindLink):
		return "waiting for the Pod's link to be created"
	case c.p.env.Store.UnitPending(unit, datapath.KindPort):
		return "waiting for the Pod's OVS port to be created"
	case c.sandbox() != nil && c.p.view.OFPorts.Get(c.sandbox().HostIf) == 0:
		return "its port has no OpenFlow port number"
	case c.sandbox() != nil && !concern.Settled(p.env, podPolicy(c.sandbox())):
		return "waiting for the Pod's policies to be enforced"
	}
	return "waiting for the Pod's flows to be installed"
}

func podPolicy(s *state.Sandbox) string { return unit.PodPolicy.Of(s.PodKey()) }

func (c *call) refused(err error) {
	switch {
	case c.req.Verb == boundary.CNIAdd && c.phase == wiring:
		c.fail(boundary.CNIConfigInterface, "%s/%s: %v", c.req.PodNamespace, c.req.PodName, err)
	case c.req.Verb == boundary.CNIAdd && c.phase == removing:
		c.answer(boundary.CNIReply{Err: c.failure}) // The following DEL continues the removal.
	case c.req.Verb == boundary.CNIDel && c.phase == removing:
		// The runtime repeats the DEL. The rejected operation is retried then, and also after a backoff.
		c.answer(failed(boundary.CNIConfigInterface, "%v", err))
	}
}

// advanceAdd advances a CNI ADD as far as possible. It allocates addresses and creates the sandbox. It answers once the
// sandbox's link, port and flows are installed, or once a failed ADD is rolled back.
func (c *call) advanceAdd() {
	p := c.p
	if c.phase == waiting {
		if s := c.sandbox(); s != nil && s.Netns == c.req.Netns {
			c.phase = wiring // A repeated ADD gets the same result.
		} else if p.terminating.Has(c.unit) {
			return // The sandbox of an earlier DEL is still being removed.
		}
	}
	if c.phase == waiting && p.networkReady() && (!c.req.First() || (c.podKnown() && c.poolsKnown() && c.reclaimed())) {
		c.phase, c.age = allocating, p.nextAge()
		if c.req.PrevResult != nil {
			if s, err := p.chainedSandbox(c.req); err != nil {
				c.fail(boundary.CNIInvalidNetworkConfig, "%v", err)
			} else {
				c.addSandbox(s, nil)
			}
			p.env.Wake()
		} else if c.req.Given == nil && c.req.First() {
			c.allocateAddresses(func(ips []netip.Prefix, pooled bool, err error) {
				s := p.newSandbox(c.req, ips, nil)
				s.Pooled = pooled
				c.addSandbox(s, err)
				p.advanceAll()
				p.env.Wake()
			})
		} else {
			ips, routes, err := checkSecondaryIPAM(c.req.Given)
			if c.req.First() {
				ips, routes, err = p.checkPrimaryIPAM(c.req.Given, c.req.PodNamespace+"/"+c.req.PodName)
			}
			c.addSandbox(p.newSandbox(c.req, ips, routes), err)
			p.env.Wake()
		}
	}
	unit := c.unit
	if c.phase == wiring {
		s := c.sandbox()
		hasPort := p.view.OFPorts.Get(s.HostIf) != 0
		if !hasPort || !p.env.Store.Has(unit) || !p.renderer.uplinkReady(s) || !p.isRealised(s) {
			return
		}
		p.announce(s)
		c.answer(boundary.CNIReply{Result: p.result(s)})
	}
	if c.phase == removing && !p.terminating.Has(unit) && c.sandbox() == nil {
		c.phase = freeing
		p.env.IPAM.Del(c.req.Attachment, func(err error) {
			p.released(err)
			c.answer(boundary.CNIReply{Err: c.failure})
			p.advanceAll()
			p.env.Wake()
		})
	}
}

// isRealised reports whether everything that the CNI ADD of a sandbox waits for is up to date and installed on the
// node. See unit.Awaited for the list.
func (p *Pods) isRealised(s *state.Sandbox) bool {
	return !p.state.Graph.Due() && !slices.ContainsFunc(unit.Awaited(s.Attachment, s.PodKey()),
		func(name string) bool { return !concern.Settled(p.env, name) })
}

// newSandbox returns the sandbox for a Pod interface that the agent sets up itself. For an interface that an earlier
// CNI plugin created, see chainedSandbox.
func (p *Pods) newSandbox(req *boundary.CNIRequest, ips []netip.Prefix, routes []boundary.Route) *state.Sandbox {
	s := &state.Sandbox{
		HostIf: HostInterface(req.PodName, req.Attachment), MAC: pipeline.PodMAC(req.ContainerID, req.Ifname).String(),
		IPs: ips, Routes: routes, Wire: req.Wire,
	}
	if d := req.Device; d != nil {
		s.Device = d.Name
		s.HostIf = d.Representor
		s.MAC = d.MAC
	}
	return s
}

// addSandbox copies the Pod's identity and network namespace from the CNI request into the sandbox s, and adds s to the
// sandboxes that the node should have. The argument err is the error of the address allocation, if any. The ADD fails
// instead if err is not nil, the call was aborted, or the host interface's name is in use.
func (c *call) addSandbox(s *state.Sandbox, err error) {
	p := c.p
	switch {
	case err != nil:
		c.fail(boundary.CNIIPAMFailure, "IPAM: %v", err)
	case c.failure != nil:
		c.fail(c.failure.Code, "%s", c.failure.Msg)
	case p.nameTaken(s, c.req.Attachment):
		c.fail(boundary.CNITryAgainLater,
			"interface name %s is in use by another container on this node: the next attempt gets another name",
			s.HostIf)
	default:
		c.phase = wiring
		s.Attachment = c.req.Attachment
		s.PodNamespace = c.req.PodNamespace
		s.PodName = c.req.PodName
		s.Netns = c.req.Netns
		s.Network = c.req.Network
		s.Age = c.age
		s.PodUID = c.req.PodUID
		if s.First() && !s.Chained {
			s.NextHops = p.gateways(s)
		}
		p.wanted.Set(s.Unit(), s)
	}
}

// nameTaken reports whether an attachment other than the given one already uses the sandbox's host interface name.
// Generated names contain only a short hash, so they can collide. The result is false for an interface that the agent
// does not create.
func (p *Pods) nameTaken(s *state.Sandbox, a boundary.Attachment) bool {
	return s.Device == "" && !s.Chained && slices.ContainsFunc(p.byHostIf.Get(s.HostIf),
		func(name string) bool { return p.wanted.Get(name).Attachment != a })
}

// nextAge returns a timestamp for a new sandbox, in Unix milliseconds. The value is raised if necessary, so that it is
// larger than that of every earlier sandbox of this node.
func (p *Pods) nextAge() int64 {
	p.lastAge = max(p.lastAge+1, p.env.Clock.Now().UnixMilli())
	return p.lastAge
}

// HostInterface returns the name of the host end of a Pod's veth pair: up to 8 characters of the Pod's name, and 6
// hexadecimal digits of the hash of its attachment.
func HostInterface(pod string, a boundary.Attachment) string {
	sum := sha1.Sum([]byte(a.ContainerID + "/" + a.Ifname)) //nolint:gosec // a short name, not a secret
	name := cmp.Or(strings.TrimLeft(pod, "-."), "pod")
	if len(name) > 8 {
		name = name[:8]
	}
	return strings.ReplaceAll(name, ".", "-") + "-" + hex.EncodeToString(sum[:])[:6]
}

func (p *Pods) result(s *state.Sandbox) *boundary.CNIResult {
	return &boundary.CNIResult{HostInterface: s.HostIf, Ifname: s.Ifname, Netns: s.Netns, MAC: s.MAC, IPs: s.IPs,
		Gateways: s.Gateways(), Routes: s.Routes}
}

// advanceDel advances a CNI DEL: it removes the sandbox, releases the addresses, and answers. If the container has no
// sandbox, the DEL still releases its addresses and succeeds. An earlier agent process may have been killed after
// allocating them.
func (c *call) advanceDel() {
	p := c.p
	unit := c.unit
	if c.phase == waiting && p.isRestored() {
		if s := c.sandbox(); s != nil {
			p.removeSandbox(s)
		} else if p.terminating.Has(unit) {
			p.env.Retry(unit)
		}
		c.phase = removing
	}
	if c.phase == removing && !p.terminating.Has(unit) && !p.env.Store.Has(unit) {
		c.phase = freeing
		c.releaseAndAnswer()
	}
}

// releaseAndAnswer releases the attachment's addresses in IPAM, and then answers the call.
func (c *call) releaseAndAnswer() {
	p := c.p
	p.env.IPAM.Del(c.req.Attachment, func(err error) {
		p.released(err)
		c.answer(ipamReply(err))
		p.advanceAll()
		p.env.Wake()
	})
}

func ipamReply(err error) boundary.CNIReply {
	if err != nil {
		return failed(boundary.CNIIPAMFailure, "IPAM: %v", err)
	}
	return boundary.CNIReply{}
}

// isRestored reports whether the sandboxes that existed at the agent's start have been read from the node.
func (p *Pods) isRestored() bool { return p.view.Synced(state.Restored) }
