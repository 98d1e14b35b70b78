package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/diagnose/observe"
	"towtank/internal/view"
	"towtank/lib/escape"
)

const (
	// objectRefreshInterval is the minimum time between two reads of the API objects. They are read again when a
	// connection record lacks the name of a Pod.
	objectRefreshInterval = 10 * time.Second
	// maxSearchedRecords is how many earlier connection records are fetched when a filter is set, summed over all
	// nodes.
	maxSearchedRecords = 100_000
)

// observation is one run of towtank observe.
type observation struct {
	*terminal
	o      *observeOptions
	reader observe.Reader
	merger observe.Merger
	graph  observe.Graph

	objects *observe.Objects
	// objectsReadAt is the time of the last successful read of objects, and objectsTriedAt that of the last attempt.
	objectsReadAt, objectsTriedAt time.Time
}

// observe implements towtank observe for cluster c. Depending on the options, it prints the connections, shows them in
// a browser, or saves them to a file.
//
// When it has finished following new connections, observe calls stopSignals to restore the default signal handling. A
// second Ctrl-C then exits at once.
func (t *terminal) observe(ctx context.Context, stopSignals func(), o *observeOptions, c observe.Cluster) error {
	x := &observation{terminal: t, o: o, reader: observe.Reader{Cluster: c}}
	x.reader.KeepWaiting = x.keepWaiting
	if o.save != "" { // fail now, and not after an hour of watching
		f, err := os.CreateTemp(filepath.Dir(o.save), ".towtank-seen-")
		if err != nil {
			return invalidf("--save %s: %w", escape.Word(o.save), errors.Unwrap(err))
		}
		_, _ = f.Close(), os.Remove(f.Name()) // it is empty
	}
	if err := x.readObjects(ctx); err != nil {
		return err
	}
	answers, err := x.readInitial(ctx)
	if err != nil {
		return err
	}
	began := time.Now().Round(0) // use the wall clock, which keeps running while a laptop sleeps
	if o.watches() {
		if err := x.watch(ctx); err != nil {
			return err
		}
		stopSignals()
		ctx = context.WithoutCancel(ctx)
	}
	if o.save == "" {
		return nil
	}
	if o.watches() {
		length := time.Since(began)
		last := x.reader.Query(ctx, x.reader.Nodes(), flowrecord.Query{Last: -1, Counts: true})
		answers = observe.During(answers, last, length)
		if err := x.readObjects(ctx); err != nil {
			fmt.Fprintln(t.err, "the objects of the cluster are outdated:", escape.Line(err.Error()))
		}
	}
	return x.save(answers)
}

// keepWaiting reports whether to wait for a node that is slow to answer, and says so. A watch goes on without the node,
// and reads it later. A saved file or a recording of a fixed length, however, needs the node from the start.
func (x *observation) keepWaiting(node string) bool {
	records := x.o.save != "" || (x.o.json && x.o.duration > 0)
	if x.o.watches() && !records {
		return false
	}
	fmt.Fprintf(x.err, "waiting for node %s\n", node)
	return true
}

// readObjects reads the cluster's Kubernetes objects into x.objects. After an error, the previous objects stay in
// place.
func (x *observation) readObjects(ctx context.Context) error {
	x.objectsTriedAt = time.Now()
	list, err := x.reader.Cluster.Objects(ctx)
	var objects *observe.Objects
	if err == nil {
		objects, err = observe.ParseObjects(list)
	}
	if err != nil {
		return &exitError{exitUnavailable, err}
	}
	x.objects, x.objectsReadAt = objects, x.objectsTriedAt
	return nil
}

// shouldPrint reports whether connections are printed. With --save or --view, they are printed only if --follow or
// --json is given too.
func (x *observation) shouldPrint() bool {
	hasOtherOutput := x.o.save != "" || x.o.view
	return x.o.follow || x.o.json || !hasOtherOutput
}

// readInitial queries every node once for its recorded connections, and returns the nodes' answers. It prints the most
// recent connections, and the reasons why the output may be incomplete.
func (x *observation) readInitial(ctx context.Context) ([]observe.Answer, error) {
	o := x.o
	nodes := x.reader.Nodes()
	filter := o.filter.String()
	q := flowrecord.Query{Watch: o.watches(), Counts: o.view || o.save != "", Last: max(o.last, 0)}
	if o.last == 0 || !x.shouldPrint() {
		q.Last = -1
	} else if o.last > 0 && filter != "" {
		q.Last = max(o.last, maxSearchedRecords/max(len(nodes), 1))
	}
	answers := x.reader.Query(ctx, nodes, q)
	if err := requireAnswer(answers); err != nil {
		return nil, err
	}
	if !x.objects.Has(o.filter) {
		fmt.Fprintf(x.err, "warning: nothing in the cluster matches %s now\n", escape.Line(filter))
	}
	if filter != "" {
		x.reportIncomplete("", "it was filtered with "+filter)
	}
	if !o.watches() && o.last >= 0 {
		x.reportIncomplete("", fmt.Sprintf("it has only the last %d connections", o.last))
	}
	for _, node := range x.objects.Nodes() {
		if !slices.Contains(nodes, node) {
			x.reportIncomplete(node, "it has no agent")
		}
	}
	now := time.Now()
	idle := 0
	for _, a := range answers {
		if o.watches() && o.last >= 0 {
			a.Lost = 0 // these losses are older than the watch
		} else if a.Err == nil && o.last >= 0 {
			a.Lost -= a.Page.Overwritten // only the last records are wanted
		}
		x.addAnswer(a, now)
		if a.Err == nil && !a.Page.Recording {
			idle++
			if !o.watches() {
				x.reportIncomplete(a.Node, "it does not record allowed connections")
			}
		}
	}
	records := x.takeMatching(ctx, now)
	if o.last >= 0 {
		records = records[max(0, len(records)-o.last):]
	}
	if o.view {
		for _, c := range observe.File(x.objects, answers, &o.filter).Connections {
			x.graph.Add(c, "")
		}
	}
	wantsAllowed := len(o.filter.Verdicts) == 0 || slices.Contains(o.filter.Verdicts, flowrecord.Allowed)
	if idle > 0 && wantsAllowed && !o.watches() {
		fmt.Fprintf(x.err, "%d of %d nodes record only denied connections now: use -f or --for to see allowed ones\n",
			idle, len(answers))
	}
	return answers, x.print(records)
}

// requireAnswer returns an error unless at least one node has answered successfully.
func requireAnswer(answers []observe.Answer) error {
	switch {
	case slices.ContainsFunc(answers, func(a observe.Answer) bool { return a.Err == nil }):
		return nil
	case len(answers) == 0:
		return &exitError{exitUnavailable, errors.New("the cluster has no node")}
	case errors.Is(answers[0].Err, observe.ErrForbidden):
		return &exitError{exitUnavailable, answers[0].Err}
	}
	return &exitError{exitUnavailable, fmt.Errorf("no node was read; node %s: %w", answers[0].Node, answers[0].Err)}
}

// reportIncomplete prints a JSON line that explains why connection records are missing. The line keeps towtank try
// --seen from treating the output as complete. The node name is empty if the reason applies to all nodes. The method
// does nothing without --json.
func (x *observation) reportIncomplete(node, why string) {
	if x.o.json {
		line := flowrecord.Loss{Time: time.Now().UTC(), Node: node, Partial: why}
		_ = json.NewEncoder(x.out).Encode(line) // Main reports write errors
	}
}

// addAnswer adds the connection records of one node's answer to x.merger, which joins the client's and the server's
// record of each connection. It also prints a notice if the node is new, could not be read, has lost records, or has
// paused its recording.
func (x *observation) addAnswer(a observe.Answer, now time.Time) {
	x.graph.AddNodeStatus(a)
	if a.Joined {
		fmt.Fprintf(x.err, "node %s is new, and is read from now on\n", a.Node)
		x.reportIncomplete(a.Node, "it appeared during the watch")
	}
	if a.Resumed {
		fmt.Fprintf(x.err, "node %s is read from now on\n", a.Node)
	}
	if a.Interrupted {
		fmt.Fprintf(x.err, "node %s has stopped recording for some time\n", a.Node)
		x.reportIncomplete(a.Node, "it has stopped recording for some time")
	}
	switch {
	case a.Err != nil:
		fmt.Fprintln(x.err, escape.Line(fmt.Sprintf("node %s is not read: %v", a.Node, a.Err)))
		x.reportIncomplete(a.Node, "it was not read")
		return
	case a.Lost > 0 && x.o.json:
		// Main reports write errors
		_ = json.NewEncoder(x.out).Encode(flowrecord.Loss{Time: a.Page.Now, Node: a.Node, Lost: a.Lost})
	case a.Lost > 0:
		fmt.Fprintf(x.err, "node %s has lost %d records\n", a.Node, a.Lost)
	}
	for _, r := range a.Page.Records {
		x.merger.Add(r, now)
	}
}

// takeMatching removes from x.merger the connection records that arrived no later than cutoff. Of these records, it
// returns the ones that match the user's filter.
//
// If a record lacks the name of its client or server, takeMatching looks for the name in the cluster's Kubernetes
// objects. It rereads those objects at most once per objectRefreshInterval.
func (x *observation) takeMatching(ctx context.Context, cutoff time.Time) []flowrecord.Record {
	records := x.merger.Take(cutoff)
	for i := range records {
		needsPods := x.objects.NeedsPods(&records[i])
		if needsPods && time.Since(x.objectsTriedAt) > objectRefreshInterval {
			_ = x.readObjects(ctx) // on failure the record keeps its plain addresses
		}
		if !needsPods || x.objectsReadAt.Equal(x.objectsTriedAt) {
			x.objects.Complete(&records[i])
		}
	}
	return slices.DeleteFunc(records, func(r flowrecord.Record) bool { return !x.o.filter.Selects(&r.Edge) })
}

func (x *observation) print(records []flowrecord.Record) (err error) {
	for i := 0; i < len(records) && err == nil && x.shouldPrint(); i++ {
		if x.o.json {
			err = json.NewEncoder(x.out).Encode(&records[i])
		} else {
			_, err = fmt.Fprintln(x.out, escape.Line(records[i].Line()))
		}
	}
	return err
}

// watch follows the nodes' new connections until the duration of --for has passed or ctx is cancelled. With --view it
// serves the live map meanwhile.
func (x *observation) watch(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if x.o.duration > 0 {
		defer time.AfterFunc(x.o.duration, cancel).Stop()
	}
	if x.o.view {
		address, closePage, err := listenLocally(view.Seen(x.graph.JSON), x.o.port, !x.o.noBrowser)
		if err != nil {
			return err
		}
		defer closePage()
		fmt.Fprintf(x.err, "%s  (Press Ctrl-C to stop)\n", address)
	} else if x.o.save != "" {
		fmt.Fprintf(x.err, "recording; %s is written at the end, or when you press Ctrl-C\n", escape.Word(x.o.save))
	}
	show := func(until time.Time) {
		records := x.takeMatching(ctx, until)
		for i := range records {
			x.graph.AddRecord(&records[i])
		}
		if err == nil {
			if err = x.print(records); err != nil {
				cancel()
			}
		}
	}
	tick := time.NewTicker(observe.MergeDelay / 4)
	defer tick.Stop()
	for answers := x.reader.Follow(ctx); ; {
		select {
		case <-tick.C:
			show(time.Now().Add(-observe.MergeDelay))
		case a, more := <-answers:
			if !more {
				show(time.Now())
				return err
			}
			x.addAnswer(a, time.Now())
		}
	}
}

// save writes the connection counts from the nodes' answers to the file of --save, and prints a summary to standard
// error.
func (x *observation) save(answers []observe.Answer) error {
	if err := requireAnswer(answers); err != nil {
		return err
	}
	file := observe.File(x.objects, answers, &x.o.filter)
	if err := os.WriteFile(x.o.save, file.Encode(), 0o600); err != nil {
		return invalidf("--save: %w", err)
	}
	if file.Filter != "" {
		fmt.Fprintln(x.err, "warning: try --seen and suggest treat a file that was saved with a filter as incomplete")
	}
	var connections, lost uint64
	for _, c := range file.Connections {
		connections += c.Count
	}
	shortest := time.Duration(0)
	read := 0
	for _, n := range file.Nodes {
		if n.Unread != "" {
			continue
		}
		if d := time.Duration(n.Seconds * float64(time.Second)); read == 0 || d < shortest {
			shortest = d
		}
		if d := n.Paused(); d > 0 {
			fmt.Fprintf(x.err, "node %s has paused its recording for %s\n", n.Name, d.Truncate(time.Second))
		}
		read++
		lost += n.Lost
	}
	fmt.Fprintf(x.err, "wrote %s: %d connections of %d kinds, %d lost; %d of %d nodes recorded for at least %s\n",
		escape.Word(x.o.save), connections, len(file.Connections), lost, read, len(file.Nodes),
		shortest.Truncate(time.Second))
	return nil
}
