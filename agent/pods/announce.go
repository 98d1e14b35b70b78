package pods

import (
	"time"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath/advertise"
	"towtank/datapath/openflow"
)

// announceAgain is the time after which an announcement is repeated, in case the physical network has lost it.
const announceAgain = 2 * time.Second

// announce tells the neighbours of a new secondary interface that it has its addresses, which an interface with another
// MAC address may just have had. Call it once the sandbox's flows are installed.
//
// A primary interface needs no announcement, because the switch delivers its packets by their IP address.
func (p *Pods) announce(s *state.Sandbox) {
	if s.First() || p.state.PacketOut == nil {
		return
	}
	p.sendAnnouncements(s)
	p.env.Clock.AfterFunc(announceAgain, boundary.Background, func() {
		if p.wanted.Get(s.Unit()) == s {
			p.sendAnnouncements(s)
		}
	})
}

func (p *Pods) sendAnnouncements(s *state.Sandbox) {
	mac, err := openflow.ParseMAC(s.MAC)
	port := p.view.OFPorts.Get(s.HostIf)
	if err != nil || port == 0 {
		return
	}
	flood := p.renderer.pipeline().EnterSegment(p.renderer.segment(s.Wire))
	for _, ip := range s.IPs {
		p.state.PacketOut(port, flood, advertise.Frame(mac, ip.Addr()))
	}
}
