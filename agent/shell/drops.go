package shell

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"towtank/agent"
	"towtank/agent/config"
	"towtank/agent/internal/rule"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// Drop is what policies have dropped between two addresses and to one port, or would have with audit: GET /drops.
type Drop struct {
	Direction string     `json:"direction"`
	From      netip.Addr `json:"from"`
	To        netip.Addr `json:"to"` // through a Service: its endpoint
	// FromPod and ToPod have the addresses, as far as the agent knows.
	FromPod string `json:"fromPod,omitempty"`
	ToPod   string `json:"toPod,omitempty"`
	// Name is the domain name for which the client has received the address To.
	Name     string `json:"name,omitempty"`
	Protocol string `json:"protocol,omitempty"` // TCP, UDP or SCTP; "" for others
	Port     uint16 `json:"port,omitempty"`
	// Policies are each a kind and a name. Why says what would have to match.
	Policies []string  `json:"policies"`
	Why      string    `json:"why"`
	Audit    bool      `json:"audit"`
	Packets  uint64    `json:"packets"`
	Last     time.Time `json:"last"`

	explained time.Time
}

// Print writes a drop for people.
func (d *Drop) Print(w io.Writer) {
	end := func(a netip.Addr, pod string) string { return strings.TrimSuffix(a.String()+" ("+pod+")", " ()") }
	what := "dropped"
	port := "another protocol"
	if d.Audit {
		what = "would drop"
	}
	if d.Protocol != "" {
		port = fmt.Sprintf("%s %d", d.Protocol, d.Port)
	}
	fmt.Fprintf(w, "%s  %s -> %s, %s: %s %d on %s, by %s\n  %s\n", d.Last.Format(time.TimeOnly), end(d.From, d.FromPod),
		end(d.To, cmp.Or(d.ToPod, d.Name)), port, what, d.Packets, d.Direction,
		cmp.Or(strings.Join(d.Policies, ", "), "no policy"), d.Why)
}

// Limits of Drops.
const (
	mostDrops   = 1000 // that are kept, twice; that wait for the loop; and policies that are counted by name
	explainAnew = 10 * time.Second
)

// Drops keeps what the switch reports of policies. But for PacketIn it is the queue's goroutine's.
type Drops struct {
	q      *Queue
	loop   func() *agent.Loop
	queued atomic.Int32
	// When recent is full it becomes older, whose drops are forgotten.
	recent, older map[rule.Drop]*Drop
	counts        map[dropCount]uint64
	total         uint64
}

type dropCount struct {
	direction rule.Direction
	policy    string
}

// NewDrops returns an empty record. loop is called on the queue's goroutine.
func NewDrops(q *Queue, loop func() *agent.Loop) *Drops {
	return &Drops{q: q, loop: loop, recent: map[rule.Drop]*Drop{}, counts: map[dropCount]uint64{}}
}

// PacketIn takes a packet of the switch, on any goroutine, and reports whether it is one that policies deny. It is
// for a Drops that is not part of a Connections.
func (d *Drops) PacketIn(in *openflow.PacketIn) bool {
	drop, is := pipeline.Denied(in)
	if is && d.queued.Load() < mostDrops {
		d.queued.Add(1)
		d.q.Post(func() {
			d.queued.Add(-1)
			d.note(drop, time.Now())
		})
	}
	return is
}

func (d *Drops) note(key rule.Drop, now time.Time) {
	env := d.loop().Env()
	judge := state.Of(env).Judge
	if judge == nil {
		return // the flows of an agent with another setting
	}
	if judge.Early(key) {
		return
	}
	x := cmp.Or(d.recent[key], d.older[key], &Drop{
		Direction: key.Direction.String(), From: key.From, To: key.To, Protocol: rule.ProtocolName(key.Proto),
		Port: key.Port, Audit: env.Cfg.NetworkPolicy == config.PolicyAudit,
	})
	delete(d.older, key)
	if d.recent[key] == nil && len(d.recent) == mostDrops {
		d.recent, d.older = map[rule.Drop]*Drop{}, d.recent
	}
	d.recent[key] = x
	x.Last = now
	x.Packets = x.Packets + 1
	if now.Sub(x.explained) >= explainAnew {
		r := judge.Explain(key)
		x.FromPod = r.From
		x.ToPod = r.To
		x.Policies = r.Policies
		x.Why = r.Why
		x.explained = now
		x.Name = r.Name
		env.Log.V(2).Info("Policies deny a connection", "audit", x.Audit, "direction", x.Direction, "from", x.From,
			"to", x.To, "protocol", x.Protocol, "port", x.Port, "policies", x.Policies, "why", x.Why)
	}
	count := dropCount{direction: key.Direction}
	if len(x.Policies) > 0 {
		count.policy = x.Policies[0]
	}
	if d.counts[count] == 0 && len(d.counts) >= mostDrops {
		count.policy = ""
	}
	d.counts[count]++
	d.total++
}

// list returns the drops that are kept, the latest last.
func (d *Drops) list() []Drop {
	list := []Drop{}
	for _, kept := range []map[rule.Drop]*Drop{d.older, d.recent} {
		for _, x := range kept {
			list = append(list, *x)
		}
	}
	slices.SortFunc(list, func(a, b Drop) int { return a.Last.Compare(b.Last) })
	return list
}

func (d *Drops) sample(s *sample, mode string) {
	for k, n := range d.counts {
		s.counter("policy_denied_packets_total",
			"Packets that policies have dropped, or would have with audit: at most 1,000 a second are counted.", n,
			"direction", k.direction.String(), "policy", k.policy, "mode", mode)
	}
}
