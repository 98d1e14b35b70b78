package sim

import (
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/host"
	"towtank/sim/ovs"
)

// Branch is one possible path of a new connection. It results from choosing one bucket in each OpenFlow group on the
// way, which is how a Service's endpoint is selected.
type Branch struct {
	Result
	// At is the address and port at which the first packet was delivered, whether or not a process listens there. It is
	// invalid if the packet was not delivered.
	At netip.AddrPort
	// Endpoint is the destination after Service translation. It is set even if the packet never arrived there.
	Endpoint netip.AddrPort

	buckets [maxChoices]int // the index of the chosen bucket in each group on the path

	// Chosen is set if a switch has chosen a bucket for the connection, even if there was only one. It is not set if
	// session affinity has decided instead.
	Chosen bool
}

// maxChoices is the maximum number of OpenFlow groups on one connection's path in which World.Branches tries every
// bucket. Later groups always use their first bucket. Without a limit, Services that point at each other would cause
// endless choices.
const maxChoices = 6

// Branches opens the connection f once for each combination of OpenFlow group buckets that the switches can choose. It
// thus reaches each endpoint of a Service. Combinations with the same actions are returned only once. On one path, only
// the first six groups with several buckets are varied.
//
// As in Peek, the effects of each connection are rolled back, so state such as session affinity does not carry over to
// the next connection.
func (w *World) Branches(f Flow) (out []Branch, err error) {
	// choices is incremented like the digits of a number: the last choice runs through its buckets first.
	type choice struct{ bucket, of int }
	var choices []choice
	depth := 0
	// An endpoint may have several buckets, so a branch is identified by the actions of its buckets.
	actions := ""
	taken := map[string]bool{}
	chose := false
	w.pickBuckets(func(_ uint32, n int, _ uint32) int {
		chose = true
		if n == 1 || depth == maxChoices {
			return 0
		}
		if depth == len(choices) {
			choices = append(choices, choice{0, n})
		}
		depth++
		return min(choices[depth-1].bucket, n-1)
	}, func(b *openflow.Bucket) { actions += openflow.ActionsText(b.Actions) + ";" })
	defer w.pickBuckets(nil, nil)
	spaces := w.machineNamespaces()
	if f.From.Pod != "" && f.From.NS != nil {
		spaces = append(spaces, f.From.NS)
	}
	for {
		var c *Conn
		var dialErr error
		actions = ""
		depth = 0
		chose = false
		f.SPort = w.nextPeekPort()
		tick := w.lastBranchEvent != w.Events()+1
		w.lastBranchEvent = w.Events() + 1
		if err := w.withRollback(spaces, tick, func() {
			c, dialErr = w.traffic.dial(&f)
			if dialErr == nil {
				c.close()
			}
		}); err != nil {
			return nil, err
		}
		if dialErr != nil {
			return nil, dialErr
		}
		if !taken[actions] {
			b := Branch{Result: c.last, At: c.at, Endpoint: c.endpoint}
			b.Chosen = chose
			for i, chosen := range choices[:depth] {
				b.buckets[i] = chosen.bucket
			}
			taken[actions] = true
			out = append(out, b)
		}
		for choices = choices[:depth]; depth > 0 && choices[depth-1].bucket+1 >= choices[depth-1].of; depth-- {
			choices = choices[:depth-1]
		}
		if depth == 0 {
			return out, nil
		}
		choices[depth-1].bucket++
	}
}

// Retrace opens the connection f again along branch b, a result of Branches. It uses the branch's source port and
// OpenFlow group buckets. As in Peek, the effects of the connection are rolled back.
func (w *World) Retrace(f Flow, b Branch) (res Result, err error) {
	left := b.buckets[:]
	w.pickBuckets(func(_ uint32, n int, _ uint32) int {
		if n == 1 || len(left) == 0 {
			return 0
		}
		bucket := min(left[0], n-1)
		left = left[1:]
		return bucket
	}, nil)
	defer w.pickBuckets(nil, nil)
	f.SPort = b.SPort
	if peekErr := w.Peek(func(probe func(Flow) (Result, error)) { res, err = probe(f) }); peekErr != nil {
		return res, peekErr
	}
	return res, err
}

// pickBuckets installs two hooks on all simulated switches. The hook pick chooses the bucket of an OpenFlow group, and
// the hook picked is called with the chosen bucket. A nil argument removes that hook.
func (w *World) pickBuckets(pick func(group uint32, n int, hash uint32) int, picked func(*openflow.Bucket)) {
	for _, n := range w.nodeOrder {
		if s, ok := n.sw.(*ovs.Switch); ok {
			s.SetPickBucket(pick)
			s.OnBucket(picked)
		}
	}
}

// joinPeek adds the Pod namespace ns to the running World.Peek, so that the changes in ns are rolled back too. It does
// nothing outside a Peek, or if ns is already included.
func (w *World) joinPeek(ns *host.Netns) {
	if p := w.peek; p != nil && !ns.Peeking() {
		ns.BeginPeek()
		p.joined = append(p.joined, ns)
	}
}
