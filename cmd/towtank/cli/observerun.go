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

	"towtank/internal/diagnose/observe"
	"towtank/internal/ground/plain"
	"towtank/internal/plugin/seen"
	"towtank/web"
)

const (
	// objectRefreshInterval is how long the objects of the API are used to name the Pods that no agent has named.
	objectRefreshInterval = 10 * time.Second
	// maxSearchedRecords is how many earlier records of all nodes together a filter is applied to.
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
	// objectsReadAt is when the objects were read, and tried when that was last attempted.
	objectsReadAt, objectsTriedAt time.Time
}

// observe runs the command. stop restores the default handling of signals, so that a second Ctrl-C ends it at once.
func (t *terminal) observe(ctx context.Context, stop func(), o *observeOptions, c observe.Cluster) error {
	x := &observation{terminal: t, o: o, reader: observe.Reader{Cluster: c}}
	if o.save != "" { // fail now, and not after an hour of watching
		f, err := os.CreateTemp(filepath.Dir(o.save), ".towtank-seen-")
		if err != nil {
			return invalidf("--save %s: %w", plain.Word(o.save), errors.Unwrap(err))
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
	began := time.Now().Round(0) // the wall clock goes on while a laptop sleeps
	if o.watches() {
		if err := x.watch(ctx); err != nil {
			return err
		}
		stop()
		ctx = context.WithoutCancel(ctx)
	}
	if o.save == "" {
		return nil
	}
	if o.watches() {
		length := time.Since(began)
		last := x.reader.Ask(ctx, x.reader.Nodes(), seen.Query{Last: -1, Counts: true})
		answers = observe.During(answers, last, length)
		if err := x.readObjects(ctx); err != nil {
			fmt.Fprintln(t.err, "the objects of the cluster are outdated:", plain.Line(err.Error()))
		}
	}
	return x.save(answers)
}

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

// shouldPrint reports whether the connections are printed. With a file or a map they are only if that is asked for.
func (x *observation) shouldPrint() bool { return x.o.follow || x.o.json || (x.o.save == "" && !x.o.view) }

// readInitial asks all nodes for what they have, and prints the last connections.
func (x *observation) readInitial(ctx context.Context) ([]observe.Answer, error) {
	o := x.o
	nodes := x.reader.Nodes()
	filter := o.filter.String()
	q := seen.Query{Watch: o.watches(), Counts: o.view || o.save != "", Last: max(o.last, 0)}
	if o.last == 0 || !x.shouldPrint() {
		q.Last = -1
	} else if o.last > 0 && filter != "" {
		q.Last = max(o.last, maxSearchedRecords/max(len(nodes), 1))
	}
	answers := x.reader.Ask(ctx, nodes, q)
	if err := requireAnswer(answers); err != nil {
		return nil, err
	}
	if !x.objects.Has(o.filter) {
		fmt.Fprintf(x.err, "warning: nothing in the cluster matches %s now\n", plain.Line(filter))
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
	wantsAllowed := len(o.filter.Verdicts) == 0 || slices.Contains(o.filter.Verdicts, seen.Allowed)
	if idle > 0 && wantsAllowed && !o.watches() {
		fmt.Fprintf(x.err, "%d of %d nodes record only denied connections now: use -f or --for to see allowed ones\n",
			idle, len(answers))
	}
	return answers, x.print(records)
}

// requireAnswer returns an error if no node has answered.
func requireAnswer(answers []observe.Answer) error {
	switch {
	case slices.ContainsFunc(answers, func(a observe.Answer) bool { return a.Err == nil }):
		return nil
	case len(answers) == 0:
		return &exitError{exitUnavailable, errors.New("the cluster has no node")}
	case errors.Is(answers[0].Err, observe.ErrRights):
		return &exitError{exitUnavailable, answers[0].Err}
	}
	return &exitError{exitUnavailable, fmt.Errorf("no node was read; node %s: %w", answers[0].Node, answers[0].Err)}
}

// reportIncomplete writes a JSON line about missing records, so that try --seen does not treat the output as complete.
func (x *observation) reportIncomplete(node, why string) {
	if x.o.json {
		line := seen.Loss{Time: time.Now().UTC(), Node: node, Partial: why}
		_ = json.NewEncoder(x.out).Encode(line) // Main reports it
	}
}

// addAnswer takes the records of a node, and reports what is missing.
func (x *observation) addAnswer(a observe.Answer, now time.Time) {
	x.graph.Note(a)
	if a.Joined {
		fmt.Fprintf(x.err, "node %s is new, and is read from now on\n", a.Node)
		x.reportIncomplete(a.Node, "it appeared during the watch")
	}
	if a.Interrupted {
		fmt.Fprintf(x.err, "node %s has stopped recording for some time\n", a.Node)
		x.reportIncomplete(a.Node, "it has stopped recording for some time")
	}
	switch {
	case a.Err != nil:
		fmt.Fprintln(x.err, plain.Line(fmt.Sprintf("node %s is not read: %v", a.Node, a.Err)))
		x.reportIncomplete(a.Node, "it was not read")
		return
	case a.Lost > 0 && x.o.json:
		_ = json.NewEncoder(x.out).Encode(seen.Loss{Time: a.Page.Now, Node: a.Node, Lost: a.Lost}) // Main reports it
	case a.Lost > 0:
		fmt.Fprintf(x.err, "node %s has lost %d records\n", a.Node, a.Lost)
	}
	for _, r := range a.Page.Records {
		x.merger.Add(r, now)
	}
}

// takeMatching returns the connections that arrived no later than a time and that the filter selects.
func (x *observation) takeMatching(ctx context.Context, until time.Time) []seen.Record {
	records := x.merger.Take(until)
	for i := range records {
		needsPods := x.objects.NeedsPods(&records[i])
		if needsPods && time.Since(x.objectsTriedAt) > objectRefreshInterval {
			_ = x.readObjects(ctx) // without them the record keeps its addresses
		}
		if !needsPods || x.objectsReadAt.Equal(x.objectsTriedAt) {
			x.objects.Complete(&records[i])
		}
	}
	return slices.DeleteFunc(records, func(r seen.Record) bool { return !x.o.filter.Selects(&r.Edge) })
}

func (x *observation) print(records []seen.Record) (err error) {
	for i := 0; i < len(records) && err == nil && x.shouldPrint(); i++ {
		if x.o.json {
			err = json.NewEncoder(x.out).Encode(&records[i])
		} else {
			_, err = fmt.Fprintln(x.out, plain.Line(records[i].Line()))
		}
	}
	return err
}

// watch follows the nodes until the time is over, or the command is interrupted.
func (x *observation) watch(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if x.o.duration > 0 {
		defer time.AfterFunc(x.o.duration, cancel).Stop()
	}
	if x.o.view {
		address, closePage, err := listenLocally(web.Seen(x.graph.JSON), x.o.port, !x.o.noBrowser)
		if err != nil {
			return err
		}
		defer closePage()
		fmt.Fprintf(x.err, "%s  (Press Ctrl-C to stop)\n", address)
	} else if x.o.save != "" {
		fmt.Fprintf(x.err, "recording; %s is written at the end, or when you press Ctrl-C\n", plain.Word(x.o.save))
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
	tick := time.NewTicker(observe.Hold / 4)
	defer tick.Stop()
	for answers := x.reader.Follow(ctx); ; {
		select {
		case <-tick.C:
			show(time.Now().Add(-observe.Hold))
		case a, more := <-answers:
			if !more {
				show(time.Now())
				return err
			}
			x.addAnswer(a, time.Now())
		}
	}
}

// save writes the file of --save.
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
		read = read + 1
		lost = lost + n.Lost
	}
	fmt.Fprintf(x.err, "wrote %s: %d connections of %d kinds, %d lost; %d of %d nodes recorded for at least %s\n",
		plain.Word(x.o.save), connections, len(file.Connections), lost, read, len(file.Nodes),
		shortest.Truncate(time.Second))
	return nil
}
