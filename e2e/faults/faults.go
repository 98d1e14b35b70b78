// Package faults injects a scenario's faults into a real agent's effects, which are its writes to the node. For
// example, a bundle is refused, a reply is lost, or the agent dies between two stages. Start reading at Injector.Wrap.
//
// The Injector sits between the agent's loop and the node. Before each effect, it asks the scenario's API server
// (e2e/apiserver) which fault applies. Faults are therefore counted in one place, together with API faults, and outlive
// an agent that they kill.
//
//	agent.Loop ──▶ journal ──▶ Wrap ──▶ Open vSwitch, kernel, addresses
//	                            │ POST /towtank/effects/CLASS returns the fault mode, if any:
//	                            ▼ refuse, timeout, lost-reply, late, die or die-after
//	                     e2e/apiserver
package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/kubeproxy"
)

var (
	errFault   = errors.New("refused by a fault of the scenario")
	errTimeout = errors.New("no answer")
)

// replyTimeout is how long an operation whose reply a fault has dropped waits before it fails with a timeout, as in the
// simulator. It also limits the Injector's requests to the test API server.
//
// latePollInterval is how often the Injector asks that server whether delayed port events may be delivered.
const (
	replyTimeout     = 2 * time.Second
	latePollInterval = 100 * time.Millisecond
)

// Injector injects a test scenario's faults into an agent's effects, which are the agent's operations on its node.
// Before each effect, it asks the test API server (e2e/apiserver) which fault to apply.
type Injector struct {
	url      string
	client   *http.Client
	log      klog.Logger
	loop     *shell.Queue // the queue of the agent's loop
	requests *shell.Queue // sends the requests one at a time, which keeps effects in order
	handle   func(any)
	// heldEventsByPort has an entry for each port that a fault of mode late delays, with the events received for the
	// port so far.
	heldEventsByPort map[string][]datapath.PortEvent
}

// New returns an Injector that connects to the test API server (e2e/apiserver) with the given config. The bearer token
// in the config identifies the agent whose faults the Injector applies.
func New(config *rest.Config, log klog.Logger) (*Injector, error) {
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return nil, fmt.Errorf("faults: %w", err)
	}
	client.Timeout = replyTimeout
	return &Injector{url: config.Host + "/towtank/", client: client, log: log, requests: shell.NewQueue(),
		heldEventsByPort: map[string][]datapath.PortEvent{}}, nil
}

// Wrap adds fault injection to an agent. The parameters are the queue of the agent's loop, the agent's interfaces to
// the outside (agent.Seams), and the agent's event handler. Fault injection runs until ctx ends.
//
// Wrap returns a copy of the interfaces in which Switch, Host, IPAM, Connections, the conntrack scan and the removal of
// kube-proxy's rules inject faults. It also returns a replacement for the event handler. The replacement holds back the
// events of ports that a fault delays, and passes on all other events.
func (i *Injector) Wrap(ctx context.Context, q *shell.Queue, s agent.Seams, handle func(any)) (agent.Seams, func(any)) {
	i.loop = q
	i.handle = handle
	go i.requests.Run(ctx)
	s.Switch = faultySwitch{s.Switch, i}
	s.Host = faultyHost{s.Host, i}
	s.IPAM = faultyIPAM{s.IPAM, i}
	if s.Connections != nil {
		s.Connections = faultyConnections{s.Connections, i}
	}
	if cleaner := s.KubeProxy; cleaner != nil {
		s.KubeProxy = faultyKubeProxy{cleaner, i}
	}
	if scan := s.ScanConntrack; scan != nil {
		s.ScanConntrack = i.faultyScanner(scan)
	}
	return s, i.handleEvent
}

// request sends an HTTP request to the test API server, and decodes the JSON response into the last argument. Errors
// are only logged. So an agent that cannot reach the server runs its operations without faults.
func (i *Injector) request(method, path string, out any) {
	req, err := http.NewRequest(method, i.url+path, nil)
	if err != nil {
		i.log.Error(err, "A fault was not asked for", "path", path)
		return
	}
	resp, err := i.client.Do(req)
	if err != nil {
		i.log.V(2).Info("A fault was not asked for", "path", path, "err", err)
		return
	}
	defer resp.Body.Close() //nolint:errcheck // nothing can be done about it
	if resp.StatusCode != http.StatusOK {
		i.log.Error(nil, "A fault was not asked for", "path", path, "status", resp.Status)
		return
	}
	if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
		i.log.Error(err, "The answer about a fault is not understood", "path", path)
	}
}

// runEffect runs one effect (an operation on the node) under fault injection. It asks the test API server which fault
// applies to the effect's class. Depending on the answer, the effect runs, fails or loses its reply, or the agent is
// killed. Both callbacks run on the agent's loop:
//
//   - The callback perform must execute the effect, but must not deliver the result itself. It must pass onDone a
//     function that delivers the result, so that a fault can drop the reply. If delayPorts is true, perform should
//     delay the events of the ports that the effect changes.
//   - The callback refuse must deliver the given error in place of the result. If timedOut is true, the agent cannot
//     know whether the effect happened.
func (i *Injector) runEffect(class datapath.Class, perform func(onDone func(answer func()), delayPorts bool),
	refuse func(err error, timedOut bool)) {
	lost := func() {
		time.AfterFunc(replyTimeout, func() { i.loop.Post(func() { refuse(errTimeout, true) }) })
	}
	i.requests.Post(func() {
		var answer struct{ Mode string }
		i.request(http.MethodPost, "effects/"+string(class), &answer)
		i.loop.Post(func() {
			switch answer.Mode {
			case "", "late":
				perform(func(answer func()) { answer() }, answer.Mode == "late")
			case "timeout":
				lost()
			case "lost-reply":
				perform(func(func()) { lost() }, false)
			case "die": // the server kills this process
			case "die-after":
				perform(func(func()) { go i.request(http.MethodPost, "die", &struct{}{}) }, false)
			default:
				refuse(errFault, false)
			}
		})
	})
}

// handleEvent passes the event ev to the agent's event handler. If the event is about a port that a fault delays,
// handleEvent buffers the event instead.
func (i *Injector) handleEvent(ev any) {
	if p, ok := ev.(datapath.PortEvent); ok {
		if _, held := i.heldEventsByPort[p.Name]; held {
			i.heldEventsByPort[p.Name] = append(i.heldEventsByPort[p.Name], p)
			return
		}
	}
	i.handle(ev)
}

// holdPorts starts to delay the events of the switch ports that the given operations add or update. The events are
// buffered until the test API server reports that the delay fault (mode "late") has ended.
func (i *Injector) holdPorts(ops []datapath.Op) {
	first := len(i.heldEventsByPort) == 0
	for _, op := range ops {
		if k := op.Key(); k.Kind == datapath.KindPort && !op.Delete() && i.heldEventsByPort[k.Name] == nil {
			i.heldEventsByPort[k.Name] = []datapath.PortEvent{}
		}
	}
	if first && len(i.heldEventsByPort) > 0 {
		i.pollForRelease()
	}
}

// pollForRelease polls the test API server in the background until the fault that delays port events (mode "late") has
// ended. It then delivers the buffered port events to the agent.
func (i *Injector) pollForRelease() {
	time.AfterFunc(latePollInterval, func() {
		answer := struct{ Late bool }{Late: true}
		i.request(http.MethodGet, "late", &answer)
		i.loop.Post(func() {
			if answer.Late {
				i.pollForRelease()
				return
			}
			held := i.heldEventsByPort
			i.heldEventsByPort = map[string][]datapath.PortEvent{}
			for _, events := range held {
				for _, e := range events {
					i.handle(e)
				}
			}
		})
	})
}

func failedOutcome(unknown bool) datapath.Outcome {
	if unknown {
		return datapath.Unknown
	}
	return datapath.Refused
}

// runErrorEffect runs an operation on the node under fault injection (see runEffect). It is for operations whose only
// result is an error. The last argument is a callback, which receives the operation's error or the injected error.
func (i *Injector) runErrorEffect(class datapath.Class, operation func(done func(error)), done func(error)) {
	i.runEffect(class, func(then func(func()), _ bool) {
		operation(func(err error) { then(func() { done(err) }) })
	}, func(err error, _ bool) { done(err) })
}

// dumpConntrack runs the given conntrack dump function under fault injection (see runEffect). The last argument is a
// callback, which receives the dump's result or the injected error.
func (i *Injector) dumpConntrack(dump func(done func([]datapath.ConntrackEntry, error)),
	done func([]datapath.ConntrackEntry, error)) {
	i.runEffect(datapath.ClassDumpConntrack, func(then func(func()), _ bool) {
		dump(func(e []datapath.ConntrackEntry, err error) { then(func() { done(e, err) }) })
	}, func(err error, _ bool) { done(nil, err) })
}

// faultyScanner returns a Scanner that runs scan under the faults for conntrack dumps.
func (i *Injector) faultyScanner(scan ctscan.Scanner) ctscan.Scanner {
	return func(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
		i.runErrorEffect(datapath.ClassDumpConntrack, func(done func(error)) { scan(r, visit, done) }, done)
	}
}

type faultySwitch struct {
	datapath.Switch
	i *Injector
}

func (s faultySwitch) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	s.i.runEffect(datapath.ClassOf(ops[0].Kind()), func(then func(func()), late bool) {
		if late {
			s.i.holdPorts(ops)
		}
		s.Switch.Apply(stage, ops, func(r []datapath.OpResult) { then(func() { done(r) }) })
	}, func(err error, unknown bool) { done(datapath.AllResults(len(ops), failedOutcome(unknown), err)) })
}

func (s faultySwitch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	s.i.runErrorEffect(datapath.ClassFlush, func(done func(error)) { s.Switch.FlushConntrack(tuples, done) }, done)
}

func (s faultySwitch) DumpConntrack(zones []uint16, done func([]datapath.ConntrackEntry, error)) {
	s.i.dumpConntrack(func(done func([]datapath.ConntrackEntry, error)) { s.Switch.DumpConntrack(zones, done) }, done)
}

func (s faultySwitch) ResolveTunnel(peers []netip.Addr, done func(error)) {
	s.i.runErrorEffect(datapath.ClassResolve, func(done func(error)) { s.Switch.ResolveTunnel(peers, done) }, done)
}

type faultyHost struct {
	datapath.Host
	i *Injector
}

// Apply applies the operations of one stage to the host, with fault injection. As in the simulator, it splits the
// operations into batches by class, and a fault affects one batch. If the outcome of a batch is unknown, as after a
// timeout, the remaining operations are skipped.
func (h faultyHost) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	h.applyRemaining(stage, ops, nil, done)
}

func (h faultyHost) applyRemaining(stage datapath.Stage, ops []datapath.Op, results []datapath.OpResult,
	done func([]datapath.OpResult)) {
	part, rest := datapath.Part(ops)
	if len(part) == 0 {
		done(results)
		return
	}
	next := func(r []datapath.OpResult) {
		results = append(results, r...)
		for _, x := range r {
			if x.Outcome == datapath.Unknown {
				done(append(results, datapath.AllResults(len(rest), datapath.Skipped, nil)...))
				return
			}
		}
		h.applyRemaining(stage, rest, results, done)
	}
	h.i.runEffect(datapath.ClassOf(part[0].Kind()), func(then func(func()), _ bool) {
		h.Host.Apply(stage, part, func(r []datapath.OpResult) { then(func() { next(r) }) })
	}, func(err error, unknown bool) { next(datapath.AllResults(len(part), failedOutcome(unknown), err)) })
}

func (h faultyHost) Announce(a []datapath.Announcement, done func(error)) {
	h.i.runErrorEffect(datapath.ClassAnnounce, func(done func(error)) { h.Host.Announce(a, done) }, done)
}

func (h faultyHost) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	h.i.runErrorEffect(datapath.ClassFlush, func(done func(error)) { h.Host.FlushConntrack(tuples, done) }, done)
}

func (h faultyHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	h.i.dumpConntrack(h.Host.DumpConntrack, done)
}

// faultyIPAM injects no fault into GC. The agent calls that method at each start, so it would use up a fault even if it
// had nothing to free. The simulator can tell that case, and treats it as a read.
type faultyIPAM struct {
	boundary.IPAM
	i *Injector
}

func (m faultyIPAM) Add(a boundary.Attachment, done func([]netip.Prefix, error)) {
	m.i.runEffect(shell.ClassIPAM, func(then func(func()), _ bool) {
		m.IPAM.Add(a, func(ips []netip.Prefix, err error) { then(func() { done(ips, err) }) })
	}, func(err error, _ bool) { done(nil, err) })
}

func (m faultyIPAM) Del(a boundary.Attachment, done func(error)) {
	m.i.runErrorEffect(shell.ClassIPAM, func(done func(error)) { m.IPAM.Del(a, done) }, done)
}

type faultyConnections struct {
	kernel datapath.KernelConnections
	i      *Injector
}

func (c faultyConnections) OpenConnections(snatIPs []netip.Addr, done func([]datapath.OpenConnection, error)) {
	c.i.runEffect(datapath.ClassDumpConntrack, func(then func(func()), _ bool) {
		c.kernel.OpenConnections(snatIPs, func(list []datapath.OpenConnection, err error) {
			then(func() { done(list, err) })
		})
	}, func(err error, _ bool) { done(nil, err) })
}

func (c faultyConnections) RestoreConnections(list []datapath.OpenConnection, done func(error)) {
	c.i.runErrorEffect(datapath.ClassFlush, func(done func(error)) { c.kernel.RestoreConnections(list, done) }, done)
}

type faultyKubeProxy struct {
	kubeproxy.Host
	i *Injector
}

func (k faultyKubeProxy) Run(step kubeproxy.Step, done func(error)) {
	k.i.runErrorEffect(datapath.ClassIPTables, func(done func(error)) { k.Host.Run(step, done) }, done)
}
