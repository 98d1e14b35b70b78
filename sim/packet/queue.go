package packet

import "fmt"

// MaxDeliveries is the number of deliveries that a Queue may run without becoming empty. Beyond this limit, the Queue
// reports a packet loop. In a large network, the limit rises to 4 times the square of Queue.Hosts.
const MaxDeliveries = 10_000

// Queue runs packet deliveries in FIFO order. A delivery is a function that hands a packet to a device, and may add
// further deliveries. The outermost call of Add or Run drains the queue. This lets switches, hosts and the simulated
// network pass packets to each other at one instant without recursion.
//
// The zero value is ready to use. All devices that can reach each other must share one Queue.
type Queue struct {
	pending []func()
	head    int
	running bool
	err     error
	// OnLoop, if set, is called when a packet loop is detected. The remaining deliveries are dropped.
	OnLoop func(error)
	// Hosts is the number of hosts that receive a broadcast. Each of them may send a few broadcasts at one instant, so
	// the limit for loop detection grows with the square of Hosts.
	Hosts int
	// OnStop, if set, is called for each packet that an iptables rule drops or rejects, that has the tag of a VLAN
	// without a link, or that has to wait for the MAC address of its next hop.
	OnStop func(p *Packet, why Event)
}

// Add appends a delivery to the queue. Unless the queue is already being drained, Add drains it before it returns.
func (q *Queue) Add(deliver func()) {
	q.pending = append(q.pending, deliver)
	if !q.running {
		q.drain()
	}
}

// Run calls fn immediately, and delays the deliveries that fn adds until fn has returned. Unless the queue is already
// being drained, Run drains it before it returns.
func (q *Queue) Run(fn func()) {
	if q.running {
		fn()
		return
	}
	q.Add(fn)
}

// Running reports whether the queue is being drained.
func (q *Queue) Running() bool { return q.running }

// Err returns the error for the first packet loop that was detected, or nil.
func (q *Queue) Err() error { return q.err }

func (q *Queue) drain() {
	q.running = true
	defer func() {
		q.pending = nil
		q.head = 0
		q.running = false
	}()
	for ; q.head < len(q.pending); q.head++ {
		if q.head >= max(MaxDeliveries, 4*q.Hosts*q.Hosts) {
			waiting := len(q.pending) - q.head
			err := fmt.Errorf("packet loop: %d deliveries at one instant, %d more waiting", q.head, waiting)
			if q.err == nil {
				q.err = err
			}
			if q.OnLoop != nil {
				q.OnLoop(err)
			}
			return
		}
		fn := q.pending[q.head]
		q.pending[q.head] = nil
		fn()
	}
}
