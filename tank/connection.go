package tank

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// A Connection describes a client and a target. Each matcher, and each call of [Connection.Try], opens a new connection
// between them.
type Connection struct {
	k    *Tank
	text string
}

// Connection describes a connection from a client to a target, without sending any packet.
//
// The client is a Pod (NAMESPACE/NAME), a node (node/NAME), or the name of an external host. The target is one of
// these, an IP address, or a Service. Write a Service as svc/NAMESPACE/NAME for its ClusterIP, lb/NAMESPACE/NAME for
// its load-balancer IP, or nodeport/NODE/NAMESPACE/NAME. The options are those of the scenario command probe, such as
// "count=10" and "family=v6".
//
// The target may end in :PORT or :PORT/PROTOCOL. For a svc/, lb/ or nodeport/ target, you can leave the port out only
// if the Service has exactly one port. For other targets, you can leave it out if the target has only one port, if it
// listens on 8080/tcp, or if policies deny all its ports.
func (k *Tank) Connection(client, target string, options ...string) Connection {
	return Connection{k, strings.Join(append([]string{client, "->", target}, options...), " ")}
}

// String returns the connection in the syntax of the scenario command probe: "FROM -> TO", followed by any options.
func (c Connection) String() string { return c.text }

// GomegaString returns the short description that Gomega prints in failure messages.
func (c Connection) GomegaString() string { return c.text }

// A Result is the outcome of [Connection.Try]. If the option count opened several connections, Verdict, Source and Why
// describe the last one.
type Result struct {
	// Verdict is "ok" if a reply arrived, "reject" if the connection was refused, and "drop" if no valid reply arrived.
	// It is "unclosed" if a TCP connection was answered, but a FIN was lost.
	Verdict string
	// Backends is the sorted list of the endpoints that replied. A Pod appears as NAMESPACE/NAME:PORT.
	Backends []string
	// Source is the client address that the server saw.
	Source string
	// Why explains a failed connection in terms of Kubernetes objects.
	Why string
	// Verdicts is the number of connections with each verdict.
	Verdicts map[string]int
}

// Try opens the connection, closes it, and returns the result. It reaches only the endpoints that load balancing
// happens to choose, whereas a matcher in the simulator tests every endpoint.
func (c Connection) Try() Result {
	c.k.t.Helper()
	c.k.settleOrWarn()
	d := c.mustResolve()
	s := c.k.mustSend(d.String())
	if d.ambiguousPort != nil && s.Got.Verdict != string(lang.OK) {
		c.k.t.Fatalf("%s: %v", c, d.ambiguousPort)
	}
	return Result{
		Verdict: s.Got.Verdict, Verdicts: s.Got.Verdicts, Backends: slices.Sorted(maps.Keys(s.Got.Backends)),
		Source: s.Got.Source, Why: s.Why,
	}
}

// A Socket is an open connection. Each matcher sends a packet on it, so a test can check that the connection survives a
// change.
type Socket struct {
	conn  Connection
	name  string
	probe resolvedProbe
}

// Open opens the connection and keeps it open. It fails the test if the connection gets no reply, or is refused.
func (c Connection) Open() Socket {
	c.k.t.Helper()
	c.k.settleOrWarn()
	s := Socket{c, c.k.newName("socket"), c.mustResolve()}
	c.k.mustSend("open " + s.name + " " + s.probe.args())
	return s
}

// GomegaString returns the short description that Gomega prints in failure messages.
func (s Socket) GomegaString() string { return s.conn.text }

func (c Connection) mustResolve() resolvedProbe {
	c.k.t.Helper()
	d, err := c.resolve()
	if err != nil {
		c.k.t.Fatalf("%v", err)
	}
	return d
}

// args returns the connection in the argument syntax of the open, stream and trace commands.
func (d resolvedProbe) args() string { return strings.TrimPrefix(d.String(), "probe ") }

// mustSend runs a scenario command that sends packets, and fails the test if the command fails. It skips the test if
// the backend cannot send those packets.
func (k *Tank) mustSend(line string) runner.Step {
	k.t.Helper()
	s := k.mustRunStep(line)
	if s.Outcome == runner.Skip {
		k.t.Skipf("%s: %s", line, s.Detail)
	}
	return s
}

// newName returns a unique name for a socket or stream. The name is prefix, followed by the number of the next line in
// the recorded scenario.
func (k *Tank) newName(prefix string) string {
	k.lock.Lock()
	defer k.lock.Unlock()
	return fmt.Sprint(prefix, len(k.file.Lines)+1)
}
