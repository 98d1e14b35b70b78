// Package observe reads the connections that the agents of a cluster have recorded, for towtank observe and for
// bundles. Start with Reader.
//
//	agents ─▶ Reader ─┬─ records ─▶ Merger: one for each connection ─▶ Filter ─▶ lines, or a Graph for the page
//	                  └─ counts ──▶ flowrecord.Join ─▶ flowrecord.File
//
// An agent identifies only the Pods on its own node. Other addresses are looked up in the API objects; see Objects.
package observe

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"towtank/internal/agent/flowrecord"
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
}

// Reader reads connection records from the agents of a cluster. It remembers its position on each node, so that it can
// continue without repeating a record. It is not safe for concurrent use.
type Reader struct {
	Cluster        Cluster
	mu             sync.Mutex
	lastPageByNode map[string]flowrecord.Page // without records and counts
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
	var all sync.WaitGroup
	for i, node := range nodes {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			answers[i] = Answer{Node: node, Err: errors.New("its agent gave no answer")}
			if err := r.read(ctx, node, q, 0, func(a Answer) { answers[i] = a }); err != nil {
				answers[i] = Answer{Node: node, Err: err}
			}
		})
	}
	all.Wait()
	return answers
}

// Follow streams pages of connection records from all nodes, including nodes that appear later. A failing node is
// retried, and only the first of its consecutive errors is sent. The caller must read the channel until it is closed,
// which happens after ctx is done.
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
		for waitToRetry(ctx) {
			followed := len(r.nodes)
			for _, node := range r.Nodes()[followed:] {
				all.Go(func() { r.follow(ctx, node, true, answers) })
			}
		}
	}()
	return answers
}

func (r *Reader) follow(ctx context.Context, node string, joined bool, answers chan<- Answer) {
	for failing := false; ctx.Err() == nil; {
		err := r.read(ctx, node, flowrecord.Query{Watch: true}, streamDuration, func(a Answer) {
			a.Joined = joined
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
		waitToRetry(ctx)
	}
}

// waitToRetry waits for retryInterval. It returns false if ctx is done first.
func waitToRetry(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(retryInterval):
		return true
	}
}
