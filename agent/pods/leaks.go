package pods

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

// leaks is the state of the garbage collection in the node's IPAM. The collection frees the addresses that no sandbox
// has, because a container runtime may never send their DEL.
type leaks struct {
	// reserved maps a Pod's namespace/name to the addresses that its status showed at the agent's start, but that no
	// sandbox had. Services and policies still treat them as that Pod's, so no other Pod may get them yet.
	reserved map[string][]netip.Addr
	due      bool // a collection is needed
	// inFlight counts the releases and collections that no CNI call has requested. An ADD waits for them, because it
	// may need the addresses, and because a collection would free an address that was allocated after it began.
	inFlight int
	retry    boundary.Timer // nil unless a collection is scheduled after a failure
	backoff  time.Duration
}

// reserveStatusIPs reserves the addresses that are in the status of a Pod, but in no sandbox.
func (p *Pods) reserveStatusIPs() {
	p.leaks.reserved = map[string][]netip.Addr{}
	for _, key := range reads.Keys(p.state.Pods.Keyed, strings.Compare) {
		if ips := slices.DeleteFunc(statusIPs(p.state.Pods.Get(key)), p.byAddress.Has); len(ips) > 0 {
			p.leaks.reserved[key] = ips
		}
	}
}

// endReservation lets the next collection free the reserved addresses of the Pod with the given namespace/name.
func (l *leaks) endReservation(podKey string) {
	l.due = l.due || l.reserved[podKey] != nil
	delete(l.reserved, podKey)
}

// collectLeaks ends the reservations of addresses that have left their Pod's status. If a collection is due, it then
// frees each address that belongs to no sandbox, CNI call or reservation.
func (p *Pods) collectLeaks() {
	if !p.leaks.due && len(p.leaks.reserved) == 0 {
		return
	}
	var keepIPs []netip.Addr
	for _, key := range slices.Sorted(maps.Keys(p.leaks.reserved)) {
		ips := p.leaks.reserved[key]
		if slices.Contains(statusIPs(p.state.Pods.Get(key)), ips[0]) {
			keepIPs = append(keepIPs, ips...)
		} else {
			p.leaks.endReservation(key)
		}
	}
	if !p.leaks.due || !p.cleanedUp || p.leaks.inFlight > 0 {
		return
	}
	p.leaks.due = false
	keep := p.activeAttachments()
	for _, s := range p.sandboxes() {
		keep = append(keep, s.Attachment)
	}
	for _, name := range reads.Keys(p.terminating.Keyed, strings.Compare) {
		keep = append(keep, p.terminating.Get(name).Attachment)
	}
	p.env.IPAM.GC(keep, keepIPs, p.beginRelease())
}

// beginRelease counts a release of addresses in leaks.inFlight, and returns the callback for its result.
func (p *Pods) beginRelease() func(error) {
	p.leaks.inFlight++
	return func(err error) {
		p.leaks.inFlight--
		p.released(err)
		if p.leaks.due || len(p.calls) > 0 {
			p.env.Wake()
		}
	}
}

// released handles the result of any release of addresses in IPAM. After an error, it schedules a collection.
func (p *Pods) released(err error) {
	if err == nil {
		p.leaks.backoff = 0
		return
	}
	p.env.Log.Error(err, "Failed to release unused IP addresses")
	if p.leaks.retry != nil {
		return
	}
	p.leaks.backoff = boundary.Backoff(p.leaks.backoff, err)
	p.leaks.retry = p.env.Clock.AfterFunc(p.leaks.backoff, boundary.Work, func() {
		p.leaks.retry = nil
		p.leaks.due = true
		p.env.Wake()
	})
}

// statusIPs returns the addresses in a Pod's status. It returns nil if the Pod is nil, has finished, or uses the host
// network.
func statusIPs(pod *corev1.Pod) (ips []netip.Addr) {
	if pod == nil || pod.Spec.HostNetwork || hasFinished(pod) {
		return nil
	}
	for _, i := range pod.Status.PodIPs {
		if ip, err := boundary.ParseAddr(i.IP); err == nil {
			ips = append(ips, ip)
		}
	}
	return ips
}

// hasFinished reports whether all containers of a Pod have ended for good.
func hasFinished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}
