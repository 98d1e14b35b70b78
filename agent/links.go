package agent

import (
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// linkChanged handles an event about a network link. If the link has just appeared or come up, the objects on it that
// the kernel rejected, such as routes, are retried at once. This is needed because Open vSwitch briefly takes the
// gateway device down to set its MAC address, and the kernel rejects routes meanwhile.
func (l *Loop) linkChanged(e datapath.LinkEvent) {
	before := l.env.Links.Peek(e.Name)
	appeared := e.Present && !before.Present
	cameUp := e.Present && e.Up && !before.Up
	if !appeared && !cameUp {
		return
	}
	if l.change != nil {
		// The Change in flight may still report a rejection from before this event; see stageDone.
		l.change.restoredLinks = append(l.change.restoredLinks, e.Name)
	}
	l.retryOnLinks([]string{e.Name})
}

// retryOnLinks allows an immediate retry of the rejected objects, such as routes, on the named network links. It does
// so by ending the retry delay of each unit, such as a remote node, that has such an object.
func (l *Loop) retryOnLinks(links []string) {
	if len(links) == 0 {
		return
	}
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		//determinism:ignore one of them is enough, whichever comes first
		for k := range l.quarantined[u].refused {
			o := l.env.Store.Wanted(k)
			if slices.ContainsFunc(links, func(link string) bool { return host.OnLink(o, link) }) {
				l.release(u)
				break
			}
		}
	}
}

// isCard reports whether the agent may have routes on the named link of other software. That is so for the uplink, and
// for each link with a global IPv4 address. A link loses its IPv6 addresses together with its routes.
func (l *Loop) isCard(link string) bool {
	cfg := l.env.Cfg
	if link == cfg.Uplink || link == cfg.ToHost.Name {
		return link == cfg.Uplink
	}
	for ip, links := range l.env.Addresses.All() {
		if ip.Is4() && ip.IsGlobalUnicast() && slices.Contains(links, link) {
			return true
		}
	}
	return false
}
