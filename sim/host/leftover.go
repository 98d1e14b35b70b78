package host

import (
	"strings"

	"towtank/datapath/host"
)

// leftovers returns the objects that Antrea's agent left in the namespace. It finds them by running the same commands
// as the agent of a real node. To save time, it returns nil at once if no link, ipset or iptables chain has an Antrea
// name.
func (n *Netns) leftovers() []host.Leftover {
	found := false
	var links []string
	for _, l := range n.byIndex {
		links = append(links, l.name)
		found = found || host.IsAntreaLink(l.name)
	}
	for name := range n.sets {
		found = found || strings.HasPrefix(name, host.AntreaPrefix)
	}
	for _, st := range n.ip {
		for _, t := range st.iptables {
			for name := range t.chains {
				found = found || strings.HasPrefix(name, host.AntreaPrefix)
			}
		}
	}
	if !found {
		return nil
	}
	list, err := host.Leftovers(links, []host.Family{host.V4, host.V6}, n.exec)
	if err != nil {
		panic(err) // host.Leftovers used a command that is not modelled, which is a bug
	}
	return list
}
