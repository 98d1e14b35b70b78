// Package recording reads the connections that were observed in a real cluster, for towtank try --seen and towtank
// suggest. Start with Read.
//
//	a saved file (saved.go), JSON lines of flowLog (records.go), or Hubble's JSON (hubble.go) ─▶ Recording
//
// A file may mix these formats, with other log lines between them.
package recording

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/observe/flowrecord"
)

// Recording holds the connections of one or more files, aggregated by workload.
type Recording struct {
	Nodes       []flowrecord.Node
	APIServer   []netip.AddrPort
	Workloads   []flowrecord.Workload
	Connections []flowrecord.Count
	// OtherNames repeats the Connections whose server has several domain names, once for each further name. The client
	// may have used any of them.
	OtherNames []flowrecord.Count
	// PodNetworks are the networks in which a bare address belongs to a Pod.
	PodNetworks []netip.Prefix
	// Gaps lists the reasons why connections may be missing.
	Gaps []string
	// Notes describes the parts of the files that were skipped.
	Notes []string
	// AllNodes is set if Nodes also has the nodes that recorded nothing.
	AllNodes bool
	// HidesServices is set if a connection without a recorded Service may still have used one, as with Hubble.
	HidesServices bool
}

// File is the name and the contents of a file.
type File struct {
	Name string
	Data []byte
	// Stream, if set, is read in place of Data.
	Stream io.Reader
}

// parser accumulates a Recording while the files are read.
type parser struct {
	Recording
	nodes       map[string]*flowrecord.Node
	workloads   map[[3]string]flowrecord.Workload
	records     map[recordKey]*flowrecord.Count
	recordOrder []*flowrecord.Count
	hubble      hubbleState
}

// Read parses the files and merges them into one Recording. It returns an error if a file is invalid or has no records.
// It also returns an error if all recorded connections were dropped or rejected, because every change would pass
// against such a recording.
func Read(files ...File) (*Recording, error) {
	r := &parser{nodes: map[string]*flowrecord.Node{}, workloads: map[[3]string]flowrecord.Workload{},
		records: map[recordKey]*flowrecord.Count{}}
	var names []string
	for _, f := range files {
		if err := r.readFile(f); err != nil {
			return nil, err
		}
		names = append(names, f.Name)
	}
	r.joinRecords()
	r.joinFlows()
	r.Connections, r.OtherNames = flowrecord.Join(r.Connections, nil), flowrecord.Join(r.OtherNames, nil)
	r.resolvePodOwners()
	if !slices.ContainsFunc(r.Connections, func(c flowrecord.Count) bool { return c.Verdict.Delivered() }) {
		return nil, fmt.Errorf("%s: found no connection that was allowed, so there is nothing to test; agents record "+
			"them with the setting flowLog: all, or while towtank observe runs", strings.Join(names, ", "))
	}
	r.finish()
	return &r.Recording, nil
}

// looksLikeJSON reports whether the brace at line[start] probably begins a record. It distinguishes a damaged record
// from an ordinary log line that contains a brace.
func looksLikeJSON(line []byte, start int) bool {
	return len(bytes.Trim(line[:start], " \t[,")) == 0 || bytes.HasPrefix(line[start:], []byte(`{"time"`)) ||
		bytes.HasPrefix(line[start:], []byte(`{"flow"`))
}

func syntaxError(name string, line int, text []byte, err error) error {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		line += bytes.Count(text[:max(0, min(int(syntax.Offset)-1, len(text)))], []byte("\n"))
		return fmt.Errorf("%s:%d: not JSON: %w", name, line, err)
	}
	return fmt.Errorf("%s:%d: the JSON that starts here is cut off", name, line)
}

// offsetError is an error at a byte offset within a JSON object.
type offsetError struct {
	offset int
	error
}

// withPosition returns the parse error err with the prefix "FILE:LINE: ". name is the file's name. object is the JSON
// text that failed to parse, and line is the number of its first line in the file. If err has an offset within that
// text, the prefix names the line at the offset.
func withPosition(name string, line int, object []byte, err error) error {
	offset := 0
	if part, ok := errors.AsType[offsetError](err); ok {
		offset = part.offset
		err = part.error
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		offset += int(wrong.Offset)
		err = fmt.Errorf("%s: found %s, allowed: %s", strings.TrimPrefix(wrong.Field, "Edge."), wrong.Value,
			jsonType(wrong))
	}
	return fmt.Errorf("%s:%d: %w", name, line+bytes.Count(object[:min(offset, len(object))], []byte("\n")), err)
}

func jsonType(wrong *json.UnmarshalTypeError) string {
	switch kind := wrong.Type.Kind().String(); kind {
	case "uint16":
		return "a number up to 65535"
	case "uint64", "int", "float64":
		return "a number that is not negative"
	case "slice":
		return "a list"
	case "bool":
		return "true or false"
	case "string":
		return "a string"
	}
	return "an object, or a string for an address or a time"
}

// readObject detects the format of one JSON object, and adds its contents to the recording. The first result is false
// if the format is not recognised.
func (r *parser) readObject(data []byte) (known bool, err error) {
	var keys map[string]json.RawMessage
	if err := json.Unmarshal(data, &keys); err != nil {
		return false, err
	}
	has := func(names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return keys[name] != nil })
	}
	switch {
	case string(keys["kind"]) == `"`+flowrecord.FileKind+`"`:
		return true, r.readSaved(data)
	case has("flow", "lost_events", "node_status"):
		return true, r.readHubbleResponse(data)
	case has("verdict") && has("IP", "l4", "Type", "event_type"):
		return true, r.readBareFlow(data)
	case has("verdict") && has("client", "server"), has("client") && has("server"):
		return true, r.readRecord(data)
	case has("lost") && has("node"):
		return true, r.readLoss(data)
	}
	return false, nil
}

func (r *parser) node(name string) *flowrecord.Node {
	if r.nodes[name] == nil {
		r.nodes[name] = &flowrecord.Node{Name: name}
	}
	return r.nodes[name]
}

// markRecording extends the recording period of a node (its fields Since and Until), so that the period includes the
// time at. name is the node's name.
func (r *parser) markRecording(name string, at time.Time) {
	n := r.node(cmp.Or(name, "unknown"))
	if n.Since.IsZero() || at.Before(n.Since) {
		n.Since = at
	}
	if at.After(n.Until) {
		n.Until = at
	}
	n.Seconds = n.Until.Sub(n.Since).Seconds()
}

// finish copies the nodes and workloads into the Recording in sorted order. It also adds to r.Gaps the reasons why
// connections may be missing, such as a node that has lost records or has recorded for less than a minute.
func (r *parser) finish() {
	for _, name := range slices.Sorted(maps.Keys(r.nodes)) {
		n := r.nodes[name]
		r.Nodes = append(r.Nodes, *n)
		r.PodNetworks = append(r.PodNetworks, n.PodCIDRs...)
		if n.Unread != "" {
			r.Gaps = append(r.Gaps, fmt.Sprintf("node %s was not read: %s", name, n.Unread))
		} else if r.AllNodes && n.Seconds == 0 {
			r.Gaps = append(r.Gaps, fmt.Sprintf("node %s has not recorded allowed connections", name))
		} else if r.AllNodes && n.Seconds < time.Minute.Seconds() {
			r.Gaps = append(r.Gaps, fmt.Sprintf("node %s has recorded for less than a minute", name))
		} else if n.Lost > 0 {
			r.Gaps = append(r.Gaps, fmt.Sprintf("node %s has lost records, so a rare connection may be missing", name))
		}
	}
	// Without -f or --all, hubble observe prints only the last 20 flows.
	isLong := func(n flowrecord.Node) bool { return n.Seconds >= time.Minute.Seconds() }
	if !r.AllNodes && !slices.ContainsFunc(r.Nodes, isLong) {
		r.Gaps = append(r.Gaps, "its records span less than a minute")
	}
	if !slices.ContainsFunc(r.Connections, func(c flowrecord.Count) bool { return c.Verdict == flowrecord.Allowed }) {
		r.Gaps = append(r.Gaps, "it has only connections that policies deny, as with the setting flowLog: dropped")
	}
	for _, key := range slices.SortedFunc(maps.Keys(r.workloads),
		func(a, b [3]string) int { return slices.Compare(a[:], b[:]) }) {
		r.Workloads = append(r.Workloads, r.workloads[key])
	}
	slices.SortFunc(r.APIServer, netip.AddrPort.Compare)
	r.APIServer = slices.Compact(r.APIServer)
}

// resolvePodOwners moves the connections of a Pod that was recorded without an owner to the Pod's workload. It guesses
// the workload from the Pod's name, and uses the guess only if that workload occurs in other recorded connections. This
// is needed because an agent no longer knows the owner of a deleted Pod whose container still runs.
func (r *parser) resolvePodOwners() {
	owners := map[[2]string]flowrecord.End{}
	for _, c := range r.Connections {
		for _, e := range []flowrecord.End{c.Client, c.Server} {
			if e.IsPod() && e.Kind != "Pod" {
				owners[[2]string{e.Namespace, e.Workload}] = e
			}
		}
	}
	adopt := func(counts []flowrecord.Count) []flowrecord.Count {
		for i := range counts {
			for _, e := range []*flowrecord.End{&counts[i].Client, &counts[i].Server} {
				_, isDescribed := r.workloads[[3]string{e.Namespace, e.Workload, e.Kind}]
				_, name := ownerByName(e.Workload)
				if owner, known := owners[[2]string{e.Namespace, name}]; known && e.Kind == "Pod" && !isDescribed {
					*e = owner
				}
			}
		}
		return flowrecord.Join(counts, nil)
	}
	r.Connections, r.OtherNames = adopt(r.Connections), adopt(r.OtherNames)
}

// addWorkload adds the workload w to r.workloads. If the workload is already there, only the labels that both
// descriptions share are kept.
func (r *parser) addWorkload(w flowrecord.Workload) {
	key := [3]string{w.Namespace, w.Name, w.Kind}
	if old, known := r.workloads[key]; known {
		maps.DeleteFunc(w.Labels, func(k, v string) bool { return old.Labels[k] != v })
	}
	r.workloads[key] = w
}
