package agent

import (
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// linkChanged has what was refused on a link tried again as soon as the link is there, or up. Open vSwitch sets the
// device of the gateway port down for a moment when it gives it its address, and the kernel takes no routes meanwhile.
func (l *Loop) linkChanged(e datapath.LinkEvent) {
	before := l.env.Links[e.Name]
	if !e.Present || (before.Present && (before.Up || !e.Up)) {
		return
	}
	if l.change != nil {
		l.change.restoredLinks = append(l.change.restoredLinks, e.Name) // it may be answered yet what was refused before
	}
	l.retryOnLinks([]string{e.Name})
}

// retryOnLinks releases the units of which something was refused on one of the links.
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
