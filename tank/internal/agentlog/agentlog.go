// Package agentlog collects the log entries of simulated agents during a test, and formats them for failure reports.
// Its only type is Log.
package agentlog

import (
	"fmt"
	"slices"
	"strings"

	"towtank/sim"
)

// maxErrors is the maximum number of errors that Log.Errors lists.
const maxErrors = 10

// Log is a list of agent log entries in chronological order.
type Log []sim.LogEntry

// Add appends an entry.
func (l *Log) Add(e sim.LogEntry) { *l = append(*l, e) }

// Text formats the log, with one line for each entry. If any nodes are given, it includes only their entries.
func (l Log) Text(nodes ...string) string {
	var b strings.Builder
	for _, e := range l {
		if len(nodes) == 0 || slices.Contains(nodes, e.Node) {
			fmt.Fprintln(&b, e)
		}
	}
	return b.String()
}

// Errors returns a heading and the last maxErrors error entries, or "" if there are none.
func (l Log) Errors() string {
	all := slices.DeleteFunc(slices.Clone(l), func(e sim.LogEntry) bool { return !e.Error })
	if len(all) == 0 {
		return ""
	}
	title := "The agents logged these errors:"
	if len(all) > maxErrors {
		title = fmt.Sprintf("The agents logged %d errors, of which these are the last:", len(all))
		all = all[len(all)-maxErrors:]
	}
	return title + "\n" + all.Text() + "\n"
}
