package shell

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/unit"
	"towtank/datapath"
)

// The values of Write.Seam, which names the destination of a write: the switch, the host or the API server.
const (
	SeamSwitch = "switch"
	SeamHost   = "host"
	SeamAPI    = "api"
)

// The values of Write.Class for operations that do not involve a datapath object such as a flow or a route.
const (
	ClassIPAM      datapath.Class = "ipam"
	ClassAPIStatus datapath.Class = "api-status" // statuses, addresses of Egresses, groups
	ClassRecord    datapath.Class = "record"     // Events
)

// Write is a journal entry for one write by the agent, such as an OpenFlow bundle, an OVSDB transaction, an
// iptables-restore or an API request.
type Write struct {
	// Number is the sequence number of the write in this process, starting at 1.
	Number uint64         `json:"number"`
	At     time.Time      `json:"at"`
	Seam   string         `json:"seam"`
	Class  datapath.Class `json:"class"`
	// Units names the pieces of the agent's work, such as Pod sandboxes, that caused the write. About names their
	// Kubernetes objects, such as pod/NAMESPACE/NAME.
	Units []string `json:"units,omitempty"`
	About []string `json:"about,omitempty"`
}

// The Journal keeps the latest maxWrites writes. It keeps fewer if they have more than maxNames entries in Write.Units
// and Write.About together, because one write can name every Service of the cluster.
const (
	maxWrites = 10_000
	maxNames  = 500_000
)

func (w *Write) nameCount() int { return len(w.Units) + len(w.About) }

// Journal counts the agent's writes to the switch, the host and the API server, as well as its API requests and CNI
// calls. It also keeps a list of the most recent writes. It observes the writes by wrapping the agent's interfaces,
// such as datapath.Switch.
//
// A Journal has no lock, and must be used only on the queue's goroutine.
type Journal struct {
	about       func(unit string) []string
	writes      []Write
	nameCount   int // of all writes
	lastNumber  uint64
	writeCounts map[writeKey]uint64
	opCounts    map[opKey]uint64
	callCounts  map[callKey]uint64
	// callDurations has a latency histogram for each CNI verb.
	callDurations map[boundary.CNIVerb]*agent.Histogram
	// openCalls and openRequests count the CNI calls and the API requests that have no reply yet.
	openCalls, openRequests int
	requestCounts           map[requestKey]uint64
}

type writeKey struct {
	seam  string
	class datapath.Class
}

type opKey struct {
	class   datapath.Class
	outcome datapath.Outcome
}

type callKey struct {
	verb boundary.CNIVerb
	code int
}

type requestKey struct {
	kind, verb, result string
}

// NewJournal returns an empty journal. The function objectsOfUnit returns the Kubernetes objects that own a unit of the
// agent's work, such as a Pod sandbox; see agent.Loop.About.
func NewJournal(objectsOfUnit func(unit string) []string) *Journal {
	return &Journal{
		about:         objectsOfUnit,
		writeCounts:   map[writeKey]uint64{},
		opCounts:      map[opKey]uint64{},
		callCounts:    map[callKey]uint64{},
		callDurations: map[boundary.CNIVerb]*agent.Histogram{},
		requestCounts: map[requestKey]uint64{},
	}
}

// After returns the retained writes with a sequence number (Write.Number) greater than the argument, oldest first. The
// second result is false if some of the requested writes were already discarded.
func (j *Journal) After(number uint64) (writes []Write, complete bool) {
	first := j.lastNumber - uint64(len(j.writes)) // before the oldest
	if number < first {
		return slices.Clone(j.writes), false
	}
	if number >= j.lastNumber {
		return nil, true
	}
	return slices.Clone(j.writes[number-first:]), true
}

// Writes returns the total number of writes to each destination, keyed by SeamSwitch, SeamHost and SeamAPI. Lookups of
// tunnel neighbours, if there were any, are counted under the key "".
func (j *Journal) Writes() map[string]uint64 {
	out := map[string]uint64{SeamSwitch: 0, SeamHost: 0, SeamAPI: 0}
	for k, n := range j.writeCounts {
		out[k.seam] += n
	}
	return out
}

// recordWrite counts one write and appends it to the list of recent writes.
func (j *Journal) recordWrite(seam string, class datapath.Class, units []string) {
	j.lastNumber++
	j.writeCounts[writeKey{seam, class}]++
	w := Write{Number: j.lastNumber, At: time.Now(), Seam: seam, Class: class, Units: units}
	for _, u := range units {
		w.About = append(w.About, j.about(u)...)
	}
	slices.Sort(w.About)
	w.About = slices.Compact(w.About)
	j.writes = append(j.writes, w)
	j.nameCount += w.nameCount()
	for len(j.writes) > maxWrites || (j.nameCount > maxNames && len(j.writes) > 1) {
		j.nameCount -= j.writes[0].nameCount()
		j.writes[0] = Write{}
		j.writes = j.writes[1:]
	}
}

// recordOps records the given operations as writes, one for each batch into which datapath.Part splits them. It returns
// a wrapper of the callback done, which also counts the outcome of each operation.
func (j *Journal) recordOps(seam string, ops []datapath.Op, done func([]datapath.OpResult)) func([]datapath.OpResult) {
	for rest := ops; len(rest) > 0; {
		var part []datapath.Op
		part, rest = datapath.Part(rest)
		j.recordWrite(seam, datapath.ClassOf(part[0].Kind()), unitsOf(part))
	}
	return func(r []datapath.OpResult) {
		for i := range r {
			if i < len(ops) {
				j.opCounts[opKey{datapath.ClassOf(ops[i].Kind()), r[i].Outcome}]++
			}
		}
		done(r)
	}
}

// unitsOf returns the names of the units, such as Pod sandboxes and Service ports, to which the given operations
// belong. The names are sorted and have no duplicates.
func unitsOf(ops []datapath.Op) []string {
	var out []string
	for i := range ops {
		if i == 0 || !slices.Equal(ops[i].Units, ops[i-1].Units) { // the ops of a unit are mostly adjacent
			out = append(out, ops[i].Units...)
		}
	}
	slices.Sort(out)
	return slices.Clone(slices.Compact(out)) // The journal must not keep the space of the duplicates.
}

// Switch wraps the given switch so that the journal counts the writes to it.
func (j *Journal) Switch(s datapath.Switch) datapath.Switch { return journalSwitch{s, j} }

type journalSwitch struct {
	datapath.Switch
	j *Journal
}

func (s journalSwitch) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	s.Switch.Apply(stage, ops, s.j.recordOps(SeamSwitch, ops, done))
}

func (s journalSwitch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	s.j.recordWrite(SeamSwitch, datapath.ClassFlush, nil)
	s.Switch.FlushConntrack(tuples, done)
}

// ResolveTunnel implements datapath.Switch. Resolving a tunnel neighbour changes nothing permanent, so the journal
// counts the call separately from the writes to the switch, and does not add it to the list of writes.
func (s journalSwitch) ResolveTunnel(peers []netip.Addr, done func(error)) {
	s.j.writeCounts[writeKey{"", datapath.ClassResolve}]++
	s.Switch.ResolveTunnel(peers, done)
}

// Host wraps the given host so that the journal counts the writes to it.
func (j *Journal) Host(h datapath.Host) datapath.Host { return journalHost{h, j} }

type journalHost struct {
	datapath.Host
	j *Journal
}

func (h journalHost) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	h.Host.Apply(stage, ops, h.j.recordOps(SeamHost, ops, done))
}

func (h journalHost) Announce(a []datapath.Announcement, done func(error)) {
	h.j.recordWrite(SeamHost, datapath.ClassAnnounce, nil)
	h.Host.Announce(a, done)
}

// FlushConntrack implements datapath.Host. As in the simulator, the flush counts as a write to the switch.
func (h journalHost) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	h.j.recordWrite(SeamSwitch, datapath.ClassFlush, nil)
	h.Host.FlushConntrack(tuples, done)
}

// IPAM wraps the given IPAM so that the journal counts its Add and Del calls as writes. GC is not counted, because it
// usually frees nothing.
func (j *Journal) IPAM(i boundary.IPAM) boundary.IPAM { return journalIPAM{i, j} }

type journalIPAM struct {
	boundary.IPAM
	j *Journal
}

func (i journalIPAM) Add(a boundary.Attachment, done func([]netip.Prefix, error)) {
	i.j.recordWrite(SeamHost, ClassIPAM, []string{unit.Sandbox.Of(a)})
	i.IPAM.Add(a, done)
}

func (i journalIPAM) Del(a boundary.Attachment, done func(error)) {
	i.j.recordWrite(SeamHost, ClassIPAM, []string{unit.Sandbox.Of(a)})
	i.IPAM.Del(a, done)
}

// Cluster wraps the given Cluster so that the journal counts its API requests and Events.
func (j *Journal) Cluster(c boundary.Cluster) boundary.Cluster { return journalCluster{c, j} }

type journalCluster struct {
	boundary.Cluster
	j *Journal
}

func (c journalCluster) UpdateStatus(o runtime.Object, done func(runtime.Object, error)) {
	c.j.recordWrite(SeamAPI, ClassAPIStatus, objectUnits(o))
	c.Cluster.UpdateStatus(o, c.j.trackRequest(kindOf(o), "update status", done))
}

func (c journalCluster) Update(o runtime.Object, done func(runtime.Object, error)) {
	c.j.recordWrite(SeamAPI, ClassAPIStatus, objectUnits(o))
	c.Cluster.Update(o, c.j.trackRequest(kindOf(o), "update", done))
}

func (c journalCluster) Create(o runtime.Object, done func(runtime.Object, error)) {
	c.j.recordWrite(SeamAPI, ClassAPIStatus, objectUnits(o))
	c.Cluster.Create(o, c.j.trackRequest(kindOf(o), "create", done))
}

func (c journalCluster) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	c.Cluster.Get(kind, namespace, name, c.j.trackRequest(kind, "get", done))
}

func (c journalCluster) Record(ref boundary.Ref, eventType, reason, message string) {
	c.j.recordWrite(SeamAPI, ClassRecord, []string{ref.Kind + "/" + ref.Namespace + "/" + ref.Name})
	c.Cluster.Record(ref, eventType, reason, message)
}

// trackRequest counts an API request as in progress. It returns a wrapper of the callback done, which marks the request
// as finished and counts its result.
func (j *Journal) trackRequest(kind, verb string, done func(runtime.Object, error)) func(runtime.Object, error) {
	j.openRequests++
	return func(o runtime.Object, err error) {
		j.openRequests--
		j.requestCounts[requestKey{kind, verb, resultOf(err)}]++
		done(o, err)
	}
}

// resultOf returns the metric label for the result of an API request: "ok", the API's status reason (such as
// "Conflict"), or "error".
func resultOf(err error) string {
	var st apierrors.APIStatus
	switch {
	case err == nil:
		return "ok"
	case errors.As(err, &st) && st.Status().Reason != "":
		return string(st.Status().Reason)
	}
	return "error"
}

func objectUnits(o runtime.Object) []string {
	m, err := meta.Accessor(o)
	if err != nil {
		return nil
	}
	return []string{kindOf(o) + "/" + m.GetNamespace() + "/" + m.GetName()}
}

var cniVerbs = []boundary.CNIVerb{
	boundary.CNIAdd, boundary.CNIDel, boundary.CNICheck, boundary.CNIGC, boundary.CNIStatus,
}

// Call counts the CNI request as in progress, and wraps req.Reply to record the request's error code and duration. Use
// it before passing the request to the loop.
func (j *Journal) Call(req *boundary.CNIRequest) {
	reply := req.Reply
	began := time.Now()
	verb := req.Verb
	if !slices.Contains(cniVerbs, verb) {
		verb = "other" // the caller chooses the verb, so bound the label values
	}
	j.openCalls++
	req.Reply = func(r boundary.CNIReply) {
		j.openCalls--
		code := 0
		if r.Err != nil {
			code = r.Err.Code
		}
		j.callCounts[callKey{verb, code}]++
		h := j.callDurations[verb]
		if h == nil {
			h = &agent.Histogram{}
			j.callDurations[verb] = h
		}
		h.Observe(time.Since(began))
		reply(r)
	}
}
