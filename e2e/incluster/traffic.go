//go:build linux

package incluster

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/e2e/traffic"
	"towtank/internal/peer"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// protocols maps the protocol names of the scenario language to Kubernetes protocols.
var protocols = map[string]corev1.Protocol{
	lang.ProtoTCP: corev1.ProtocolTCP, lang.ProtoUDP: corev1.ProtocolUDP, lang.ProtoSCTP: corev1.ProtocolSCTP,
}

// peerProtocols maps the IP protocol numbers that this backend supports to their names in a peer.Flow.
var peerProtocols = map[uint8]string{packet.ProtoTCP: "tcp", packet.ProtoUDP: "udp", packet.ProtoICMP: "icmp"}

// heldAddress is a temporary IP address on a node. It holds the standard input and output of the shell script that
// added the address (holdAddressScript). Close ends the script, which removes the address.
type heldAddress struct {
	in  io.Closer
	out *bufio.Reader
}

func (h *heldAddress) Close() error {
	err := h.in.Close()
	_, other := io.Copy(io.Discard, h.out)
	return errors.Join(err, other)
}

func stopServing(p *peer.Client, ports []kube.PodPort) error {
	var errs []error
	for _, at := range ports {
		if at.Protocol != corev1.ProtocolSCTP {
			errs = append(errs, p.Stop(peer.Port{Proto: strings.ToLower(string(at.Protocol)), Port: at.Port}))
		}
	}
	return errors.Join(errs...)
}

// peerOf returns the client of the test traffic program on machine m, which is a node, the external host or a Pod. It
// returns nil if no such program has been started. Callers should not cache the result, because a Pod can be recreated.
func (t *tank) peerOf(m runner.Machine) *peer.Client {
	if n := t.node(m.Name); n != nil {
		return n.peer
	}
	if m.Name == t.host {
		return t.outside
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.pods[m.Name]; p != nil {
		return p.peer
	}
	return nil
}

// conn implements runner.Conn. It is a connection that the test traffic program (package peer) opens from a Pod, a
// node or the external host. A probe also uses a conn, for a single request and reply.
type conn struct {
	t    *tank
	flow runner.Flow
	to   peer.Flow
	peer *peer.Client

	mu       sync.Mutex
	id       uint64 // the peer's connection ID; 0 if it is not open
	last     sim.Result
	wasReset bool
}

// dial opens a connection from the source of flow f to its destination, and exchanges one message. The returned conn
// holds the outcome. If keepOpen is true, a TCP or UDP connection stays open afterwards.
func (t *tank) dial(f runner.Flow, keepOpen bool) (*conn, error) {
	k := &conn{t: t, flow: f, peer: t.peerOf(f.From)}
	switch {
	case !f.To.IsValid():
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseNoAddress, Note: "the other end has no address"}
		return k, nil
	case k.peer == nil:
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseNotRunning, Note: f.From.Name + " does not run"}
		return k, nil
	}
	k.to = peer.Flow{
		Proto: peerProtocols[f.Proto], To: f.To, Port: f.Port, SPort: f.SPort, Size: f.Size, DF: f.DF, HTTP: f.HTTP,
		Token: t.token(),
	}
	if k.to.Proto == "" {
		return nil, fmt.Errorf("protocol %s: the peers have none", packet.ProtoName(f.Proto))
	}
	return k, k.exchange(func() (r peer.Result, err error) {
		if !keepOpen || k.to.Proto == "icmp" {
			return k.peer.Dial(k.to)
		}
		k.id, r, err = k.peer.Open(k.to)
		return r, err
	})
}

func (t *tank) token() string { return fmt.Sprint(t.tokens.Add(1)) }

// exchange calls the given function, which sends one message through the test traffic program (peer). It converts the
// outcome to a sim.Result, and stores that in k.last. If the program has exited, the outcome is a drop instead of an
// error.
func (k *conn) exchange(send func() (peer.Result, error)) error {
	r, err := send()
	switch {
	case errors.Is(err, peer.ErrGone):
		r = peer.Result{Verdict: peer.Drop, Note: k.flow.From.Name + " has ended"}
		err = nil
	case err != nil:
		return fmt.Errorf("%w: %s to %s: %w", runner.ErrTank, k.flow.From.Name, k.to.To, err)
	}
	out := sim.Result{Verdict: sim.Verdict(r.Verdict), Note: r.Note, HTTP: r.HTTP}
	if r.Verdict == peer.OK {
		out.Arrived = true
		out.Backend = r.Name
		out.Port = r.Port
		out.Source = r.Source
		out.To = r.To
		if r.Name == "" { // the reply came from the kernel or a health check port
			out.Backend = k.t.owner(k.flow.To)
			out.Port = k.flow.Port
			out.To = k.flow.To
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.wasReset = k.wasReset || r.Reset || (r.Verdict == peer.Reject && k.to.Proto == "tcp")
	k.last = out
	return nil
}

// owner returns the scenario's name for the node, external host or Pod that has the given address, or "" if there is
// none. A node is returned as node/NAME, for its InternalIP and for the gateway address of its Pods.
func (t *tank) owner(a netip.Addr) string {
	for i, name := range t.names {
		if n := t.Site.nodes[i]; n.ip == a || n.podCIDR.Addr().Next() == a {
			return "node/" + name
		}
	}
	if a == t.outsideIP {
		return t.host
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, p := range t.pods {
		if p.onNode == nil && slices.Contains(p.ips, a) {
			return key
		}
	}
	return ""
}

func (t *tank) Probe(f runner.Flow) (sim.Result, error) {
	k, err := t.dial(f, false)
	if err != nil {
		return sim.Result{}, err
	}
	return k.last, nil
}

func (t *tank) Open(f runner.Flow) (runner.Conn, error) {
	k, err := t.dial(f, true)
	if err != nil {
		return nil, err
	}
	return k, nil
}

func (k *conn) Last() sim.Result {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.last
}

func (k *conn) WasReset() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.wasReset
}

func (k *conn) Send(size int, df bool) sim.Result {
	if k.id == 0 && k.to.Proto != "icmp" {
		return sim.Result{Verdict: sim.Drop, Cause: sim.CauseClosed, Note: "the connection is closed"}
	}
	k.to.Size = size
	k.to.DF = df
	k.to.Token = k.t.token()
	k.t.recordProblem(k.exchange(func() (peer.Result, error) {
		if k.to.Proto == "icmp" {
			return k.peer.Dial(k.to)
		}
		return k.peer.Send(k.id, k.to)
	}))
	return k.Last()
}

func (k *conn) Close() {
	if k.id != 0 {
		_ = k.peer.Close(k.id) // a peer that is gone has closed it
		k.id = 0
	}
}

func (t *tank) Stream(_ string, f runner.Flow, every time.Duration, one bool) runner.Stream {
	var kept *conn
	return traffic.NewStream(every, one, func() sim.Result {
		if kept != nil {
			return kept.Send(f.Size, f.DF)
		}
		k, err := t.dial(f, one)
		if err != nil {
			return sim.Result{Verdict: sim.Drop, Note: err.Error()}
		}
		if one {
			kept = k
		}
		return k.Last()
	}, func() {
		if kept != nil {
			kept.Close()
		}
	})
}
