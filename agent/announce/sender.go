package announce

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/datapath"
)

// Sender sends gratuitous ARPs, and resolves the MAC addresses of tunnel peers. Each of these jobs is described by a
// value of the type Notice, which also gives the schedule. Jobs that are added together and are due at the same time
// share one timer.
type Sender struct {
	env  *concern.Env
	last map[datapath.Key]*Notice // Timers compare the pointers to detect that their notice was replaced.
	// resumedAt is when a late timer last showed that the agent had been frozen.
	resumedAt time.Time
}

// NewSender returns a sender that has sent nothing.
func NewSender(env *concern.Env) *Sender { return &Sender{env: env, last: map[datapath.Key]*Notice{}} }

// followUps are further delays after which a notice is sent if another node may have held its address. That node
// normally releases the address within the notice's Plan. If its writes hang, it replies to ARP requests until they
// time out, and a neighbour that asks meanwhile may learn the wrong MAC address.
var followUps = []time.Duration{6 * time.Second, 18 * time.Second, 40 * time.Second}

// Put adds, replaces or deletes the Sender's jobs, as the given operations specify. A job (see the type Notice) is a
// gratuitous ARP or a lookup of a tunnel peer's MAC address. For each added or replaced job, Put sends what is due now,
// and starts timers for the later sends. It does not report whether a send has succeeded.
func (s *Sender) Put(ops []datapath.Op) {
	planned := map[time.Duration][]datapath.Key{}
	regular := map[time.Duration][]*Notice{}
	var moved []datapath.Key
	for _, op := range ops {
		var last Notice
		if at := s.last[op.Key()]; at != nil {
			last = *at
		}
		delete(s.last, op.Key())
		if op.Delete() {
			continue
		}
		n := op.New.(Notice)
		s.last[op.Key()] = &n
		plan := n.Plan(last)
		for _, after := range plan {
			planned[after] = append(planned[after], op.Key())
		}
		waitsForRelease := len(plan) > 0 && slices.Max(plan) > 0
		if waitsForRelease {
			moved = append(moved, op.Key())
		}
		if every := n.Every(); every > 0 {
			regular[every] = append(regular[every], &n)
		}
	}
	for _, after := range slices.Sorted(maps.Keys(planned)) {
		if after == 0 {
			s.send(planned[after])
		} else {
			s.schedule(after, boundary.Work, func() { s.send(planned[after]) })
		}
	}
	for _, every := range slices.Sorted(maps.Keys(regular)) {
		s.repeat(every, regular[every])
	}
	if len(moved) > 0 {
		for _, after := range followUps {
			s.schedule(after, boundary.Background, func() { s.send(moved) })
		}
	}
}

// A timer that fires more than maxLateness too late shows that the agent was frozen. The agent then gets catchUpDelay
// to learn from the gossip whether another node has taken its addresses.
const (
	maxLateness  = 200 * time.Millisecond
	catchUpDelay = time.Second
)

// schedule calls send after the delay, or later if the agent has just been frozen.
func (s *Sender) schedule(delay time.Duration, class boundary.TimerClass, send func()) {
	clock := s.env.Clock
	due := clock.Now().Add(delay)
	clock.AfterFunc(delay, class, func() {
		now := clock.Now()
		if now.Sub(due) > maxLateness {
			s.resumedAt = now
		}
		if now.Sub(s.resumedAt).Abs() < catchUpDelay {
			clock.AfterFunc(catchUpDelay, class, send)
			return
		}
		send()
	})
}

func (s *Sender) repeat(every time.Duration, list []*Notice) {
	s.schedule(every, boundary.Background, func() {
		list = slices.DeleteFunc(list, func(n *Notice) bool { return s.last[(*n).Key()] != n })
		var keys []datapath.Key
		for _, n := range list {
			keys = append(keys, (*n).Key())
		}
		s.send(keys)
		if len(list) > 0 {
			s.repeat(every, list)
		}
	})
}

// send sends the gratuitous ARP, or resolves the tunnel neighbour, for each of the given keys. It skips a key for which
// the Store no longer wants such an object.
func (s *Sender) send(keys []datapath.Key) {
	var announcements []datapath.Announcement
	for _, k := range keys {
		switch n := s.env.Store.Wanted(k).(type) {
		case Announcement:
			announcements = append(announcements, n.Announcement)
		case TunnelNeighbour:
			s.resolve(n, resolveTries)
		}
	}
	if len(announcements) == 0 {
		return
	}
	s.env.Decide("egress/announce")
	s.env.Host.Announce(announcements, func(err error) {
		if err != nil {
			s.env.Log.Error(err, "Failed to send gratuitous ARP; will retry", "addresses", announcements)
		}
	})
}

// resolveTries is the number of attempts to resolve a tunnel peer that does not reply, and resolveRetry is the delay
// between the attempts. Together the attempts last longer than the kernel's three ARP requests, one per second. So an
// address that came up in the meantime gets a new request.
const (
	resolveTries = 9
	resolveRetry = 500 * time.Millisecond
)

func (s *Sender) resolve(n TunnelNeighbour, tries int) {
	current := s.last[n.Key()]
	s.env.Switch.ResolveTunnel([]netip.Addr{n.IP}, func(err error) {
		if err == nil || tries == 1 {
			return
		}
		s.env.Clock.AfterFunc(resolveRetry, boundary.Work, func() {
			if current != nil && s.last[n.Key()] == current {
				s.resolve(n, tries-1)
			}
		})
	})
}
