package sim

import (
	"fmt"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Program is a program that runs on every node, such as kube-proxy. e2e/kubeproxy/README.md describes how to
// write one.
type Program struct {
	Name string
	// Kinds are the kinds of objects that it watches.
	Kinds []kube.Kind
	// Start is called whenever the program starts on a node. It returns the function that gets the watch events.
	Start func(*Process) (func(kube.Event), error)
	// Alone runs the program instead of the agent, on nodes with plain routes. The scenario commands "agent" and "fail"
	// then act on the program.
	Alone bool
}

// SetProgram makes every node run the program next to the agent, or instead of the agent if Program.Alone is set. Call
// it before the first node is added.
func (w *World) SetProgram(p Program) { w.program = &p }

func (w *World) programReplacesAgent() bool { return w.program != nil && w.program.Alone }

// Process is one run of a Program on one node. A restart creates a new Process.
type Process struct {
	Node *Node

	handle         func(kube.Event)
	stream         *kube.Stream
	lane           string
	deliveryQueued map[kube.Kind]bool
	dead, paused   bool
}

// Process returns the process of the world's Program on the node, or nil if it is not running or is paused.
func (n *Node) Process() *Process {
	if p := n.process; p != nil && !p.dead && !p.paused {
		return p
	}
	return nil
}

// Stop ends the process. The Program starts again with the node's agent.
func (p *Process) Stop() { p.end() }

// ProgramName returns the name of the Program that runs on the node, or "" if none does.
func (n *Node) ProgramName() string {
	if n.process == nil || n.process.dead {
		return ""
	}
	return n.world.program.Name
}

// Options returns the options of the cluster.
func (p *Process) Options() Options { return p.Node.world.opts }

// Now returns the virtual time since the world began.
func (p *Process) Now() time.Duration { return p.Node.world.Now() }

// After calls f when d has passed, if the process is still running. World.Settle waits for the timer if its class is
// boundary.Work.
func (p *Process) After(d time.Duration, class boundary.TimerClass, f func()) boundary.Timer {
	return p.Node.world.queue.After(d, class, p.lane, "timer", func() {
		if !p.dead {
			f()
		}
	})
}

// Write changes the node by calling do, and adds text to the event log. class is one of the classes in package effects,
// such as effects.IPTables.
//
// If Program.Alone is set, an injected fault of that class can make the write fail, or end the process. Every write of
// an ended process fails.
func (p *Process) Write(class, text string, do func() error) error {
	if p.dead {
		return errFault
	}
	n := p.Node
	w := p.Node.world
	var mode effects.Mode
	if w.programReplacesAgent() {
		mode = n.faults.Hit(class)
	}
	w.log.Add(w.queue.Now(), w.program.Name, n.name, class, " ", string(mode), " ", text)
	if mode == "" || mode == effects.LostReply || mode == effects.DieAfter {
		write := do
		if w.OnProgramWrite != nil {
			write = func() error { return w.OnProgramWrite(n, do) }
		}
		if err := write(); err != nil {
			return err
		}
	}
	if mode == effects.Die || mode == effects.DieAfter {
		p.end()
	}
	if mode != "" {
		return errFault
	}
	return nil
}

// Fail reports err as a problem that fails the run; see World.Problems. A program calls it if the model of Linux
// rejects a write that should work.
func (p *Process) Fail(err error) {
	w := p.Node.world
	w.reportProblem(fmt.Sprintf("%s on %s: %v", w.program.Name, p.Node.name, err))
}

// startProgram starts the world's Program on node n. It does nothing if there is no Program, the node is off, or the
// Program is already running there.
func (w *World) startProgram(n *Node) {
	if w.program == nil || !n.up || (n.process != nil && !n.process.dead) {
		return
	}
	if n.process == nil {
		n.ns.Reseed(w.opts.Seed<<8 | uint64(n.index))
	}
	p := &Process{Node: n, lane: n.name + "/" + w.program.Name, deliveryQueued: map[kube.Kind]bool{}}
	n.process = p
	p.pause(false)
	var err error
	if p.stream, err = w.Kube.Watch(n.name, w.program.Kinds); err == nil {
		p.handle, err = w.program.Start(p)
	}
	if err != nil {
		p.Fail(err)
		p.end()
	}
	p.pump()
}

// pump schedules the delivery of the next pending watch event of each kind. The kinds have separate event queues, so
// the seed decides which kind comes first. Nothing is scheduled while the node cannot reach the API server.
func (p *Process) pump() {
	if p == nil || p.dead || p.handle == nil || !p.Node.world.apiReachable(p.Node.name) {
		return
	}
	for _, k := range p.stream.Pending() {
		if p.deliveryQueued[k] {
			continue
		}
		p.deliveryQueued[k] = true
		p.Node.world.queue.Post(p.lane+"/"+string(k), "watch", func() {
			p.deliveryQueued[k] = false
			if p.dead {
				return
			}
			if e, ok := p.stream.Next(k); ok {
				p.handle(e)
			}
			p.pump()
		})
	}
}

func (p *Process) pause(paused bool) {
	if p == nil || p.dead {
		return
	}
	w := p.Node.world
	p.paused = paused
	w.queue.Hold(p.lane, paused)
	for _, k := range w.program.Kinds {
		w.queue.Hold(p.lane+"/"+string(k), paused)
	}
}

func (p *Process) end() {
	if p == nil || p.dead {
		return
	}
	p.pause(false)
	p.dead = true
	if p.stream != nil {
		p.stream.Stop()
	}
}

// Quiet reports whether the process is up to date and undisturbed: it reaches the API server, has received all watch
// events, and no injected fault affects its watches or writes.
func (p *Process) Quiet() bool {
	w := p.Node.world
	name := p.Node.name
	return w.apiReachable(name) && !w.Kube.Faulted(name) && !p.Node.hasActiveFault() && len(p.stream.Pending()) == 0
}

// programOp is AgentOp for a program that runs instead of the agent.
func (w *World) programOp(n *Node, op string) error {
	switch op {
	case "pause", "resume":
		n.process.pause(op == "pause")
	case "stop", "kill":
		n.process.end()
	case "restart":
		n.process.end()
		w.startProgram(n)
	case "start":
		w.startProgram(n)
	default:
		return fmt.Errorf("agent %s: want start, stop, kill, restart, pause or resume", op)
	}
	return nil
}

// Streams returns the traffic streams that have been started and not stopped.
func (w *World) Streams() []*Stream { return slices.Clone(w.streams) }

// Socket returns the Flow and the source port of the stream's single connection. It returns false if the stream opens a
// new connection for each send, or if its connection is not open.
func (s *Stream) Socket() (Flow, uint16, bool) {
	if s.conn == nil || !s.conn.open {
		return Flow{}, 0, false
	}
	return s.conn.flow, s.conn.sport, true
}

func isPortUnreachable(p *packet.Packet) bool {
	return (p.Proto == packet.ProtoICMP && p.ICMPType == packet.ICMPUnreachable && p.ICMPCode == 3) ||
		(p.Proto == packet.ProtoICMPv6 && p.ICMPType == packet.ICMPv6Unreachable && p.ICMPCode == 4)
}
