package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-logr/logr"
)

// LogEntry is one line that an agent or the controller has logged, at any verbosity.
type LogEntry struct {
	Time time.Duration // virtual, since the world began
	Node string        // or ControllerName
	// Error is set if the line reports an error.
	Error bool
	// Text is the message with its keys and values, in the format of klog.
	Text string
}

// String returns the time, the node, I or E for the severity, and the text.
func (e LogEntry) String() string {
	severity := "I"
	if e.Error {
		severity = "E"
	}
	return fmt.Sprintf("%9.3fs %s %s %s", e.Time.Seconds(), e.Node, severity, e.Text)
}

// logger returns the logger for the node's agent. The logger writes to Options.AgentLog, or discards the lines if that
// option is nil. The lines are not part of the event log, so they do not change World.LogHash.
func (n *Node) logger() logr.Logger {
	if n.world.opts.AgentLog == nil {
		return logr.Discard()
	}
	return logr.New(logSink{node: n})
}

// logSink is a logr.LogSink that passes the log lines of one node's agent to Options.AgentLog.
type logSink struct {
	node   *Node
	values []any
}

func (logSink) Init(logr.RuntimeInfo) {}

func (logSink) Enabled(int) bool { return true }

func (s logSink) Info(_ int, message string, values ...any) { s.write(false, message, values) }

func (s logSink) Error(err error, message string, values ...any) {
	s.write(true, message, slices.Concat([]any{"err", err}, values))
}

func (s logSink) WithValues(values ...any) logr.LogSink {
	return logSink{s.node, slices.Concat(s.values, values)}
}

func (s logSink) WithName(name string) logr.LogSink { return s.WithValues("logger", name) }

func (s logSink) write(isError bool, message string, values []any) {
	var text strings.Builder
	fmt.Fprintf(&text, "%q", message)
	for pair := range slices.Chunk(slices.Concat(s.values, values), 2) {
		fmt.Fprintf(&text, " %v=%q", pair[0], fmt.Sprint(pair[1:]...))
	}
	w := s.node.world
	w.opts.AgentLog(LogEntry{Time: w.Now(), Node: s.node.name, Error: isError, Text: text.String()})
}
