package membership

import "time"

// When a machine reboots, its agent and its Open vSwitch stop long before it stops answering pings. This file makes
// such a node lose its addresses without waiting for the timeout, which is meant for an agent that restarts.

// switchOutageTime is how long the switch of a suspected node must have been silent before the node times out early.
const switchOutageTime = 1500 * time.Millisecond

// switchCheck tracks whether the Open vSwitch of one member forwards. The Detector tests that by pinging the member's
// gateway address through the tunnel, because only a working switch delivers such a ping.
type switchCheck struct {
	// hasReplied is set once such a ping has had a reply. Until then, lost pings prove nothing, because a firewall may
	// block them all. Acting on them would move the member's addresses at each restart of its agent.
	hasReplied bool
	// isRunning is set while CheckSwitch waits for the first reply.
	isRunning bool
	// silentSince is the time of the first of the unanswered pings, or zero if the last ping got a reply.
	silentSince time.Time
}

// CheckSwitch finds out whether the named member replies to pings through its switch. Call it for the nodes that hold
// addresses. It does nothing if the answer is known or awaited. After a reply, the Detector pings through the switch
// from the moment that the node is suspected.
func (d *Detector) CheckSwitch(name string) {
	m := d.members[name]
	if d.seams.PingThroughSwitch == nil || m == nil {
		return
	}
	if !m.switchCheck.hasReplied && !m.switchCheck.isRunning {
		m.switchCheck.isRunning = true
		d.awaitSwitchReply(m, time.Second)
	}
}

// awaitSwitchReply pings through the switch of the member m. Without a reply, it tries again after retryAfter, which
// doubles up to a minute.
func (d *Detector) awaitSwitchReply(m *member, retryAfter time.Duration) {
	d.seams.PingThroughSwitch(m.name, func(result SwitchResult) {
		m.switchCheck.hasReplied = result == SwitchForwards
		m.isHearsay = m.isHearsay && !m.switchCheck.hasReplied
		if m.switchCheck.hasReplied || retryAfter >= time.Minute {
			m.switchCheck.isRunning = false
			return
		}
		d.seams.After(retryAfter, func() {
			if d.members[m.name] == m {
				d.awaitSwitchReply(m, 2*retryAfter)
			}
		})
	})
}

// judgeSwitch acts on the result of a ping through the switch of the suspected member m. If the switch has just stopped
// and warnOthers is set, the other agents are told, because only a few of them ping the member on each tick.
func (d *Detector) judgeSwitch(m *member, warnOthers bool) {
	now := d.seams.Now()
	check := &m.switchCheck
	// Tunnels may need longer than the nodes' network to recover from an outage.
	if m.switchResult != SwitchStopped || now.Before(d.network.recoveredAt) {
		check.silentSince = time.Time{}
		return
	}
	m.pingDue = true
	if check.silentSince.IsZero() {
		check.silentSince = now
		if warnOthers {
			d.seams.Warn(m.name)
		}
	}
	if now.Sub(check.silentSince) < switchOutageTime {
		return
	}
	// A reply from the node itself shows that the last pings were not lost because this node is cut off.
	m.busy = true
	d.seams.Ping(m.name, func(replied bool) {
		m.busy = false
		if replied && d.watches(m) && !d.network.isolated {
			d.declare(m, unattended)
		}
	})
}
