package tank

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// Connection is one that can be made: each matcher, and each call of Try, makes it anew.
type Connection struct {
	k    *Tank
	text string
}

// Connection names a connection, and sends nothing. The words are those of the step probe: it is from NAMESPACE/POD,
// node/NODE or an external host, to the same or to svc/NAMESPACE/NAME, lb/…, nodeport/NODE/… or an address, with an
// optional :PORT/PROTOCOL. Options are such as "count=10" and "family=v6".
//
// Without a port, the connection goes to the target's only port. If the target has several, it goes to 8080/tcp.
func (k *Tank) Connection(from, to string, options ...string) Connection {
	return Connection{k, strings.Join(append([]string{from, "->", to}, options...), " ")}
}

// String returns it as a probe has it.
func (c Connection) String() string { return c.text }

// GomegaString keeps Gomega from printing the whole tank.
func (c Connection) GomegaString() string { return c.text }

// Result is what a connection has experienced; with count, the last.
type Result struct {
	// Verdict is ok, drop or reject.
	Verdict string
	// Backends are all that have answered, each as NAMESPACE/POD:PORT, sorted.
	Backends []string
	// Source is the address that the receiver has seen.
	Source string
	// Why says why there was no answer, in Kubernetes' words.
	Why string
	// Verdicts counts all connections by their verdicts.
	Verdicts map[string]int
}

// Try makes the connection. Unlike a matcher, it sees only the endpoints that its connections happen to be sent to.
func (c Connection) Try() Result {
	c.k.t.Helper()
	c.k.settleOrWarn()
	d := c.mustDial()
	s := c.k.mustSend(d.String())
	if d.guessed != nil && s.Got.Verdict != string(lang.OK) {
		c.k.t.Fatalf("%s: %v", c, d.guessed)
	}
	return Result{
		Verdict: s.Got.Verdict, Verdicts: s.Got.Verdicts, Backends: slices.Sorted(maps.Keys(s.Got.Backends)),
		Source: s.Got.Source, Why: s.Why,
	}
}

// Socket is a connection that stays open. Each matcher sends a packet on it.
type Socket struct {
	of   Connection
	name string
	dial dial
}

// Open makes the connection, and keeps it open. The test ends if it gets no reply.
func (c Connection) Open() Socket {
	c.k.t.Helper()
	c.k.settleOrWarn()
	s := Socket{c, c.k.newName("socket"), c.mustDial()}
	c.k.mustSend("open " + s.name + " " + s.dial.words())
	return s
}

// GomegaString keeps Gomega from printing the whole tank.
func (s Socket) GomegaString() string { return s.of.text }

func (c Connection) mustDial() dial {
	c.k.t.Helper()
	d, err := c.dial()
	if err != nil {
		c.k.t.Fatalf("%v", err)
	}
	return d
}

// words returns the connection as the commands open, stream and trace take it.
func (d dial) words() string { return strings.TrimPrefix(d.String(), "probe ") }

// mustSend does a step that sends packets, and skips the test if the backend cannot send them.
func (k *Tank) mustSend(line string) scenarios.Step {
	k.t.Helper()
	s := k.must(line)
	if s.Outcome == scenarios.Skip {
		k.t.Skipf("%s: %s", line, s.Detail)
	}
	return s
}

// newName returns a name for what the next step opens.
func (k *Tank) newName(prefix string) string {
	k.lock.Lock()
	defer k.lock.Unlock()
	return fmt.Sprint(prefix, len(k.file.Lines)+1)
}
