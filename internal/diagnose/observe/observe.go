// Package observe reads the connections that the agents of a cluster have recorded, for towtank observe and for
// bundles. Start with Reader.
//
//	agents ─▶ Reader ─┬─ records ─▶ Merger: one for each connection ─▶ Filter ─▶ lines, or a Graph for the page
//	                  └─ counts ──▶ flowrecord.Join ─▶ flowrecord.File
//
// An agent identifies only the Pods on its own node. Other addresses are looked up in the API objects; see Objects.
package observe

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"towtank/agent/observe/flowrecord"
)

// Cluster gives access to the agents and API objects of a real cluster, or of the simulated cluster of towtank serve.
type Cluster interface {
	// Nodes returns the nodes that have an agent. The list may be some seconds old.
	Nodes() []string
	// Objects returns a JSON List that has at least the Nodes, Namespaces, Pods and EndpointSlices.
	Objects(ctx context.Context) ([]byte, error)
	// Pages sends the query q to the agent on the given node, and passes the agent's response to the function emit. If
	// length is positive, Pages keeps streaming further pages for that long.
	Pages(ctx context.Context, node string, q flowrecord.Query, length time.Duration, emit func(*flowrecord.Page)) error
}

// ErrForbidden is wrapped by the error of a Cluster if the user lacks a permission, so that reading any other node
// would fail too.
var ErrForbidden = errors.New("missing rights")

const (
	maxConcurrentNodes = 8
	// streamDuration limits each streaming request, because a command in a container can outlive the client that
	// started it.
	streamDuration = 30 * time.Second
	// retryInterval is the delay before a failed node is read again. It is also how often a watch looks for new nodes.
	retryInterval = 2 * time.Second
	// patience is how long Query waits for a node, after another node has answered, before it treats the node as slow.
	patience = 2 * time.Second
)

// Answer is the result of querying one node's agent for connections: either a page of records or counts, or an error.
type Answer struct {
	Node string
	Page *flowrecord.Page
	Err  error
	// Lost is how many records the node has lost since its previous page.
	Lost uint64
	// Interrupted is set if the node's agent has restarted or paused recording since its previous page.
	Interrupted bool
	// Joined is set for the first page from a node that appeared during a watch.
	Joined bool
	// Resumed is set for the first page from a node after an error.
	Resumed bool
}

// Reader reads connection records from the agents of a cluster. It remembers its position on each node, so that it can
// continue without repeating a record. It is not safe for concurrent use.
type Reader struct {
	Cluster Cluster
	// KeepWaiting, if set, is called when a node is slow to answer Query. If it returns false, Query gives up on that
	// node. Calls are never concurrent.
	KeepWaiting func(node string) bool

	mu             sync.Mutex
	lastPageByNode map[string]flowrecord.Page  // without records and counts
	missedByNode   map[string]flowrecord.Query // the latest Query, for each node that has not answered it
	nodes          []string
}

// Nodes returns the names of the nodes that have an agent now, or had one at an earlier call of Nodes. They are in the
// order in which they were first seen. A removed node stays in the list, so that its records are reported as missing.
func (r *Reader) Nodes() []string {
	known := sets.New(r.nodes...)
	for _, node := range r.Cluster.Nodes() {
		if !known.Has(node) {
			r.nodes = append(r.nodes, node)
		}
	}
	return slices.Clone(r.nodes)
}

// read sends the query q to the agent on the given node, and passes every page of the response to the function each. If
// the duration length is positive, further pages keep arriving for that long.
//
// If q.Last is 0, read requests only the records that follow the last page that it has read from this node.
func (r *Reader) read(
	ctx context.Context, node string, q flowrecord.Query, length time.Duration, each func(Answer),
) error {
	r.mu.Lock()
	last, known := r.lastPageByNode[node]
	r.mu.Unlock()
	if known && q.Last == 0 {
		q = q.Following(&last)
	}
	return r.Cluster.Pages(ctx, node, q, length, func(p *flowrecord.Page) {
		a := Answer{Node: node, Page: p, Lost: p.LostSince(&last)}
		since := flowrecord.Node{Since: last.Now, Until: p.Now, Seconds: p.Seconds - last.Seconds}
		restarted := !last.Started.Equal(p.Started)
		stopped := last.Recording && !p.Recording
		a.Interrupted = !last.Now.IsZero() && (restarted || stopped || since.Paused() > 0)
		last = *p
		last.Records = nil
		last.Counts = nil
		r.mu.Lock()
		if r.lastPageByNode == nil {
			r.lastPageByNode = map[string]flowrecord.Page{}
		}
		r.lastPageByNode[node] = last
		r.mu.Unlock()
		each(a)
	})
}

// Query sends q once to each of the given nodes, and returns the results in the same order.
func (r *Reader) Query(ctx context.Context, nodes []string, q flowrecord.Query) []Answer {
	answers := make([]Answer, len(nodes))
	slots := make(chan struct{}, maxConcurrentNodes)
	anyAnswered := make(chan struct{})
	noteAnswer := sync.OnceFunc(func() { close(anyAnswered) })
	var all sync.WaitGroup
	for i, node := range nodes {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithCancelCause(ctx)
			defer cancel(nil)
			all.Go(func() {
				if r.givesUp(ctx, node, anyAnswered) {
					cancel(errSlow)
				}
			})
			answers[i] = r.queryNode(ctx, node, q)
			if answers[i].Err == nil {
				noteAnswer()
			}
		})
	}
	all.Wait()
	r.missedByNode = map[string]flowrecord.Query{}
	for _, a := range answers {
		if a.Err != nil {
			r.missedByNode[a.Node] = q
		}
	}
	return answers
}

var errSlow = errors.New("it has not answered yet")

func (r *Reader) queryNode(ctx context.Context, node string, q flowrecord.Query) Answer {
	answer := Answer{Node: node, Err: errors.New("its agent gave no answer")}
	if err := r.read(ctx, node, q, 0, func(a Answer) { answer = a }); err != nil {
		return Answer{Node: node, Err: cmp.Or(context.Cause(ctx), err)}
	}
	return answer
}

// givesUp waits until the node is slow, and reports whether Query should stop waiting for it. It returns false as soon
// as ctx is done. No node is slow until anyAnswered is closed, because the delay may be on the way to all of them.
func (r *Reader) givesUp(ctx context.Context, node string, anyAnswered <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-anyAnswered:
	}
	if r.KeepWaiting == nil || !sleep(ctx, patience) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.KeepWaiting(node)
}

// Follow streams pages of connection records from all nodes, including nodes that appear later. A failing node is
// retried, and only the first of its consecutive errors is sent, unless Query has returned one.
// The caller must read the channel until it is closed, which happens after ctx is done.
func (r *Reader) Follow(ctx context.Context) <-chan Answer {
	answers := make(chan Answer)
	go func() {
		defer close(answers)
		var all sync.WaitGroup
		defer all.Wait()
		if r.nodes == nil {
			r.Nodes()
		}
		for _, node := range r.nodes {
			all.Go(func() { r.follow(ctx, node, false, answers) })
		}
		for sleep(ctx, retryInterval) {
			followed := len(r.nodes)
			for _, node := range r.Nodes()[followed:] {
				all.Go(func() { r.follow(ctx, node, true, answers) })
			}
		}
	}()
	return answers
}

func (r *Reader) follow(ctx context.Context, node string, joined bool, answers chan<- Answer) {
	missed, failing := r.missedByNode[node]
	q := flowrecord.Query{Watch: true, Last: missed.Last} // a late node gets the same limit on earlier records
	for ctx.Err() == nil {
		err := r.read(ctx, node, q, streamDuration, func(a Answer) {
			if q.Last != 0 {
				a.Lost = 0 // these losses are older than the watch
				q.Last = 0
			}
			a.Joined = joined
			a.Resumed = failing && !joined
			failing = false
			joined = false
			answers <- a
		})
		if err == nil || ctx.Err() != nil {
			continue
		}
		if !failing {
			answers <- Answer{Node: node, Err: err}
		}
		failing = true
		sleep(ctx, retryInterval)
	}
}

// sleep waits for the duration d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
