package pods

import (
	"time"

	"towtank/agent/boundary"
	"towtank/agent/state"
)

// portTimeout is how long a port may lack an OpenFlow port number before its Pod gets a NetworkNotReady Event.
const portTimeout = 5 * time.Second

// portWait holds the timer for a port that has no OpenFlow port number yet.
type portWait struct {
	timer boundary.Timer
}

// watchPort starts the portTimeout timer of the named sandbox if its OVS port has no OpenFlow port number. It stops the
// timer once the port has a number, or the sandbox is gone.
func (p *Pods) watchPort(unit string) {
	v := p.renderer.View
	switch s := v.Sandboxes.Get(unit); {
	case s == nil:
		p.stopPortTimer(unit)
	case !v.Synced(needs...):
	case v.OFPorts.Has(s.HostIf) && v.Synced(state.OwnPorts):
		p.portReady(unit)
	default:
		p.startPortTimer(unit)
	}
}

// startPortTimer starts a timer for the named sandbox, unless one was already started. After portTimeout, the timer
// records a NetworkNotReady Event on the sandbox's Pod.
func (p *Pods) startPortTimer(unit string) {
	if p.portWaits[unit] != nil {
		return
	}
	l := &portWait{}
	p.portWaits[unit] = l
	l.timer = p.env.Clock.AfterFunc(portTimeout, boundary.Work, func() {
		s := p.wanted.Get(unit)
		if p.portWaits[unit] != l || s == nil || s.PodName == "" { // cnitool names no Pod
			return
		}
		if p.view.Pods.Has(s.PodKey()) {
			p.reportedNotReady[s.PodKey()] = true
		}
		p.env.Cluster.Record(boundary.Ref{Kind: "Pod", Namespace: s.PodNamespace, Name: s.PodName}, "Warning",
			"NetworkNotReady",
			"port "+s.HostIf+" has no OpenFlow port number yet")
	})
}

// portReady stops the portTimeout timer of a sandbox whose port has got an OpenFlow port number. If the Pod got a
// NetworkNotReady Event, it now gets a NetworkReady Event. The warning may have been for an earlier sandbox of the Pod,
// because an ADD that takes too long is rolled back.
func (p *Pods) portReady(unit string) {
	p.stopPortTimer(unit)
	s := p.wanted.Get(unit)
	if s == nil || !p.reportedNotReady[s.PodKey()] {
		return
	}
	delete(p.reportedNotReady, s.PodKey())
	p.env.Cluster.Record(boundary.Ref{Kind: "Pod", Namespace: s.PodNamespace, Name: s.PodName}, "Normal",
		"NetworkReady",
		"port "+s.HostIf+" is connected")
}

func (p *Pods) stopPortTimer(unit string) {
	if l := p.portWaits[unit]; l != nil {
		l.timer.Stop()
		delete(p.portWaits, unit)
	}
}
