package sim

import (
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/host"
	"towtank/sim/ovs"
)

// Branch is one of the ways that a new connection can take.
type Branch struct {
	Result
	// At is the socket that its first packet came to, whether or not a process listens there; invalid if it came to
	// none.
	At netip.AddrPort
	// Endpoint is the address that a Service has translated the connection to, also if it never arrived there.
	Endpoint netip.AddrPort

	buckets [maxChoices]int // the choices of the switches
}

// maxChoices is how many choices of one connection Branches varies: Services that lead to each other have no end of
// them.
const maxChoices = 6

// Branches makes a connection for each bucket that the switches can choose for it, so for each endpoint of a Service.
// As in Peek they leave no trace, and none finds what another one left, such as session affinity.
func (w *World) Branches(f Flow) (out []Branch, err error) {
	// choices count as the digits of a number do: the last one goes through its buckets first.
	type choice struct{ bucket, of int }
	var choices []choice
	depth := 0
	// An endpoint may have several buckets: a way is what its buckets do.
	actions := ""
	taken := map[string]bool{}
	w.pickBuckets(func(_ uint32, n int, _ uint32) int {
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
		actions, depth, f.SPort = "", 0, w.nextPeekPort()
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
			for i, chosen := range choices[:depth] {
				b.buckets[i] = chosen.bucket
			}
			taken[actions], out = true, append(out, b)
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

// Retrace makes the connection of a branch again, with the same port and the same choices. It leaves no trace.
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

func (w *World) pickBuckets(pick func(group uint32, n int, hash uint32) int, picked func(*openflow.Bucket)) {
	for _, n := range w.nodeOrder {
		if s, ok := n.sw.(*ovs.Switch); ok {
			s.SetPickBucket(pick)
			s.OnBucket(picked)
		}
	}
}

// joinPeek makes a Pod that a packet comes to a part of the peek in progress, if it is none yet.
func (w *World) joinPeek(ns *host.Netns) {
	if p := w.peek; p != nil && !ns.Peeking() {
		ns.BeginPeek()
		p.joined = append(p.joined, ns)
	}
}
