package shell

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent"
	"towtank/agent/config"
	"towtank/agent/policies/rule"
)

// Drop summarises packets that network policies have dropped, or would have dropped in audit mode. The packets of one
// Drop have the same direction, protocol, source address, destination address and destination port. GET /drops returns
// a list of Drops.
type Drop struct {
	Direction string     `json:"direction"`
	From      netip.Addr `json:"from"`
	To        netip.Addr `json:"to"` // for a Service, the endpoint's address
	// FromPod and ToPod name the Pods that have the addresses From and To, if the agent knows them.
	FromPod string `json:"fromPod,omitempty"`
	ToPod   string `json:"toPod,omitempty"`
	// Name is the domain name for which the client has received the address To.
	Name     string `json:"name,omitempty"`
	Protocol string `json:"protocol,omitempty"` // TCP, UDP or SCTP; "" for others
	Port     uint16 `json:"port,omitempty"`
	// Policies has the kind and name of each policy that denied the packets. Why explains the decision, for example by
	// listing the rules that did not match.
	Policies []string  `json:"policies"`
	Why      string    `json:"why"`
	Audit    bool      `json:"audit"`
	Packets  uint64    `json:"packets"`
	Last     time.Time `json:"last"`

	explainedAt time.Time
	firstPolicy rule.PolicyRef
}

// Print writes d to w in human-readable form.
func (d *Drop) Print(w io.Writer) {
	endpoint := func(a netip.Addr, pod string) string { return strings.TrimSuffix(a.String()+" ("+pod+")", " ()") }
	verdict := "dropped"
	port := "another protocol"
	if d.Audit {
		verdict = "would drop"
	}
	if d.Protocol != "" {
		port = fmt.Sprintf("%s %d", d.Protocol, d.Port)
	}
	from := endpoint(d.From, d.FromPod)
	to := endpoint(d.To, cmp.Or(d.ToPod, d.Name))
	policies := cmp.Or(strings.Join(d.Policies, ", "), "no policy")
	fmt.Fprintf(w, "%s  %s -> %s, %s: %s %d on %s, by %s\n  %s\n",
		d.Last.Format(time.TimeOnly), from, to, port, verdict, d.Packets, d.Direction, policies, d.Why)
}

// The limits on the memory and CPU time that the type Drops uses to record denied packets.
const (
	maxDrops = 1000 // limits each generation of drops, and the counters by policy
	// explainInterval is how long the explanation of a drop is reused before it is computed again.
	explainInterval = 10 * time.Second
)

// Drops records the packets that the switch reports as denied by network policies. It must be used only
// on the queue's goroutine.
type Drops struct {
	q    *Queue
	loop func() *agent.Loop
	// The drops are kept in two generations. When the map recent is full, the map older is discarded and recent takes
	// its place.
	recent, older map[rule.Drop]*Drop
	counts        *dropCounts // nil until the first packet, because the loop is created later
	total         uint64
}

// NewDrops returns an empty Drops. The function loop returns the agent's loop, and is called only on the goroutine of
// the queue q.
func NewDrops(q *Queue, loop func() *agent.Loop) *Drops {
	return &Drops{q: q, loop: loop, recent: map[rule.Drop]*Drop{}}
}

// record counts one packet that network policies denied. It also updates the stored explanation of why such packets are
// denied, once per explainInterval and after the deletion of the policy. It ignores the packet if policies are off, or
// if state.Judge.IsPrematureDenial is true for the packet.
func (d *Drops) record(key rule.Drop, now time.Time) {
	env := d.loop().Env()
	judge := env.Judge
	if judge == nil {
		return // policies are off; an earlier agent with another setting left these flows
	}
	if judge.IsPrematureDenial(key) {
		return
	}
	if d.counts == nil {
		d.counts = newDropCounts(env.State)
	}
	drop := cmp.Or(d.recent[key], d.older[key], &Drop{
		Direction: key.Direction.String(), From: key.From, To: key.To, Protocol: rule.ProtocolName(key.Proto),
		Port: key.Port, Audit: env.Cfg.NetworkPolicy == config.PolicyAudit,
	})
	delete(d.older, key)
	if d.recent[key] == nil && len(d.recent) == maxDrops {
		d.recent, d.older = map[rule.Drop]*Drop{}, d.recent
	}
	d.recent[key] = drop
	drop.Last = now
	drop.Packets++
	if now.Sub(drop.explainedAt) >= explainInterval || d.counts.isDeleted(drop.firstPolicy) {
		reason := judge.Explain(key)
		drop.FromPod = reason.From
		drop.ToPod = reason.To
		drop.Policies = reason.Policies
		drop.firstPolicy = reason.First
		drop.Why = reason.Why
		drop.explainedAt = now
		drop.Name = reason.Name
		env.Log.V(2).Info("Policies deny a connection", "audit", drop.Audit, "direction", drop.Direction,
			"from", drop.From, "to", drop.To, "protocol", drop.Protocol, "port", drop.Port,
			"policies", drop.Policies, "why", drop.Why)
	}
	d.counts.add(dropSeries{key.Direction, drop.firstPolicy})
	d.total++
}

// list returns copies of the recorded drops, ordered by the time of their last packet, oldest first.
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

func (d *Drops) sample(s *sample, mode string) { d.counts.sample(s, mode) }
