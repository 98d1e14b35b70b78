package shell

import (
	"errors"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
)

// failingWriter is a writer whose second write fails.
type failingWriter struct {
	strings.Builder
	writes int
}

func (f *failingWriter) Write(b []byte) (int, error) {
	f.writes++
	if f.writes == 2 {
		return 0, errors.New("no space left on device")
	}
	return f.Builder.Write(b)
}

// The log goes on after a write has failed, and after its reader was so slow that the ring was overwritten.
func TestFlowLogResumes(t *testing.T) {
	record := func(port uint16, v flowrecord.Verdict) flowrecord.Record {
		return flowrecord.Record{Edge: flowrecord.Edge{Port: port, Verdict: v}}
	}
	for _, c := range []struct {
		all  bool
		want []string
	}{
		{true, []string{`"port":1,`, `"port":2,`, `"lost":48}`, `"port":4,`}},
		{false, []string{`"port":2,`, `"lost":43}`, `"port":4,`}},
	} {
		pages := []flowrecord.Page{
			{Next: 2, Records: []flowrecord.Record{record(1, flowrecord.Allowed), record(2, flowrecord.Audited)}},
			{Next: 3, Records: []flowrecord.Record{record(3, flowrecord.Dropped)}},
			{Next: 44, Records: []flowrecord.Record{record(4, flowrecord.Dropped)},
				Overwritten: 40, Lost: 5, LostDenied: 2},
			{Next: 44, Lost: 5, LostDenied: 2},
		}
		out := &failingWriter{}
		after := uint64(0)
		writeLog(out, c.all, func(q flowrecord.Query) (p flowrecord.Page, more bool) {
			if q.After != after {
				t.Errorf("the log asks for the records after %d, want %d", q.After, after)
			}
			more = len(pages) > 0
			if more {
				p = pages[0]
				pages = pages[1:]
				after = p.Next
			}
			return p, more
		})
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		for i, want := range c.want {
			if len(lines) != len(c.want) || !strings.Contains(lines[i], want) {
				t.Fatalf("all=%t: want lines with %q, got:\n%s", c.all, c.want, out)
			}
		}
	}
}
