package subject

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// network holds the faults of the network between the machines, and the hosts that faults cannot reach directly.
type network struct {
	// routedNets has the networks that are connected to the nodes only by their router.
	routedNets []lang.Network
	// uplinks has the networks to whose router the default route of some nodes leads, by their second card.
	uplinks []lang.Network
	// netByRoutedHost has the external hosts in those networks.
	netByRoutedHost map[string]string

	partition *linkFault
	losses    map[direction]*linkFault
}

// direction names the sender and the receiver of frames.
type direction struct{ from, to string }

// linkFault is a partition, or the loss in one direction.
type linkFault struct {
	// value is the text of a partition step, or the percentage of a loss.
	value any
	// groups holds the machines between which frames are lost.
	groups [][]lang.NodeRef
	wasMet bool
}

// meetLinkFaults records that time has passed, or that a packet was sent, while the faults of links are in place.
func (c *Conditions) meetLinkFaults() {
	isOff := func(ref lang.NodeRef) bool {
		name, _, _ := strings.Cut(ref.Name, "/")
		return c.IsOff(name)
	}
	meet := func(f *linkFault) {
		if f == nil || f.wasMet {
			return
		}
		var running [][]lang.NodeRef
		for _, group := range f.groups {
			running = append(running, slices.DeleteFunc(slices.Clone(group), isOff))
		}
		f.wasMet = c.network.cutsLink(running)
	}
	meet(c.network.partition)
	//determinism:ignore the order does not matter
	for _, f := range c.network.losses {
		meet(f)
	}
}

func (n *network) add(step lang.Step) {
	switch s := step.(type) {
	case lang.Network:
		if s.VLAN == 0 && s.Nodes == "" && !s.Gateway.IsValid() {
			n.routedNets = append(n.routedNets, s)
		}
		if s.DefaultRoute == "eth1" {
			n.uplinks = append(n.uplinks, s)
		}
	case lang.External:
		if n.netByRoutedHost == nil {
			n.netByRoutedHost = map[string]string{}
		}
		if _, isRouted := n.routedNet(s.Net); isRouted {
			n.netByRoutedHost[s.Name] = s.Net
		}
	}
}

func (n *network) routedNet(name string) (net lang.Network, found bool) {
	i := slices.IndexFunc(n.routedNets, func(net lang.Network) bool { return net.Name == name })
	if i < 0 {
		return lang.Network{}, false
	}
	return n.routedNets[i], true
}

// uplinkTo returns the network through whose router the node, or its second card, reaches the routed network with the
// given name. It returns "" if the node has a direct route, or if there is no such network.
func (n *network) uplinkTo(node, name string) string {
	target, isRouted := n.routedNet(name)
	for _, uplink := range n.uplinks {
		isMember := slices.Contains(uplink.NodeNames(), strings.TrimSuffix(node, "/eth1"))
		if isRouted && isMember && uplink.CIDR.Addr().Is6() == target.CIDR.Addr().Is6() {
			return uplink.Name
		}
	}
	return ""
}

// describePath returns a sentence that names the first router between two machines of different groups, with a leading
// full stop. It returns "" if no router is between them.
func (n *network) describePath(groups [][]lang.NodeRef) string {
	for i, group := range groups {
		others := slices.Concat(slices.Concat(groups[:i], groups[i+1:])...)
		for _, from := range group {
			for _, to := range others {
				hostNet := n.netByRoutedHost[to.Name]
				router := cmp.Or(n.uplinkTo(from.Name, cmp.Or(hostNet, to.Name)), hostNet)
				if router != "" && n.netByRoutedHost[from.Name] == "" {
					return fmt.Sprintf(". The first router from %s to %s is that of %s", from, to, router)
				}
			}
		}
	}
	return ""
}

// shareLink reports whether two machines, or cards, may send frames directly to each other.
func (n *network) shareLink(a, b string) bool {
	reaches := func(host, other string) bool {
		net, isRouted := n.netByRoutedHost[host]
		router, _, _ := strings.Cut(other, "/")
		return !isRouted || other == lang.AllNodes || router == net || n.netByRoutedHost[other] == net
	}
	isDirect := n.uplinkTo(a, b) == "" && n.uplinkTo(b, a) == ""
	return isDirect && reaches(a, b) && reaches(b, a)
}

// cutsLink reports whether any two machines in different groups share a link.
func (n *network) cutsLink(groups [][]lang.NodeRef) bool {
	for i, group := range groups {
		for _, a := range group {
			isNeighbour := func(b lang.NodeRef) bool { return n.shareLink(a.Name, b.Name) }
			if slices.ContainsFunc(slices.Concat(groups[i+1:]...), isNeighbour) {
				return true
			}
		}
	}
	return false
}

func (c *Conditions) partition(s lang.Partition) Check {
	n := &c.network
	if n.partition != nil && n.partition.value == s.String() {
		return Unchanged.Textf("this partition was already in place").Check()
	}
	fault := &linkFault{value: s.String(), groups: s.Groups}
	n.partition = fault
	if !n.cutsLink(s.Groups) {
		return CutsNoLink.Textf("these groups are not neighbours on any route%s", n.describePath(s.Groups)).Check()
	}
	f := FaultNotMet.Textf("no time passed and no packet was sent while the partition separated running machines. " +
		"A new partition replaces the previous one")
	return f.Unless(func() bool { return fault.wasMet })
}

func (c *Conditions) heal() Check {
	n := &c.network
	if n.partition != nil {
		n.partition = nil
		return nil
	}
	f := WrongState.Textf("there is no partition, so nothing was healed")
	if len(n.losses) > 0 {
		f.Text += ". To end a loss, write loss A B 0"
	}
	return f.Check()
}

func (c *Conditions) loss(s lang.Loss) Check {
	n := &c.network
	if n.losses == nil {
		n.losses = map[direction]*linkFault{}
	}
	directions := []direction{{s.A.Name, s.B.Name}}
	if !s.OneWay {
		directions = append(directions, direction{s.B.Name, s.A.Name})
	}
	var begun []*linkFault
	hadLoss := false
	for _, d := range directions {
		old := n.losses[d]
		hadLoss = hadLoss || old != nil
		if old != nil && old.value == s.Percent {
			continue
		}
		delete(n.losses, d)
		if s.Percent > 0 {
			n.losses[d] = &linkFault{value: s.Percent, groups: [][]lang.NodeRef{{s.A}, {s.B}}}
			begun = append(begun, n.losses[d])
		}
	}
	switch {
	case s.Percent == 0 && !hadLoss:
		return WrongState.Textf("there is no loss between %s and %s, so none ended", s.A, s.B).Check()
	case s.Percent == 0:
		return nil
	case len(begun) == 0:
		return Unchanged.Textf("this loss was already in place").Check()
	case !n.shareLink(s.A.Name, s.B.Name):
		path := n.describePath(begun[0].groups)
		return CutsNoLink.Textf("%s and %s are not neighbours on any route%s", s.A, s.B, path).Check()
	}
	f := FaultNotMet.Textf("no time passed and no packet was sent during the loss, while both machines ran")
	return f.Unless(func() bool { return begun[0].wasMet })
}
