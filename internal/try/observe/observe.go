// Package observe reads what the agents of a cluster have recorded, for towtank observe and for bundles.
//
//	agents ─▶ Reader ─┬─ records ─▶ Merger: one for each connection ─▶ Filter ─▶ lines, or a Graph for the page
//	                  └─ counts ──▶ seen.Join ─▶ seen.File
//
// An agent names only its own Pods. What no agent has named is looked up in the objects of the API.
package observe

import (
	"context"
	"errors"
	"sync"
	"time"

	"towtank/internal/plugin/seen"
)

// Cluster is a real cluster, or that of towtank serve.
type Cluster interface {
	// Nodes returns the nodes that have an agent.
	Nodes() []string
	// Objects returns a List with at least the Nodes, Namespaces, Pods and EndpointSlices.
	Objects(ctx context.Context) ([]byte, error)
	// Pages calls each with a node's answer to a query. For a length of time it goes on with the next pages.
	Pages(ctx context.Context, node string, q seen.Query, length time.Duration, each func(*seen.Page)) error
}

// ErrRights is wrapped by the errors of a Cluster that would be the same for all nodes.
var ErrRights = errors.New("missing rights")

const (
	nodesAtOnce = 8
	// streamFor limits a request, because a command in a container can outlive the client that started it.
	streamFor  = 30 * time.Second
	retryAfter = 2 * time.Second
)

// Answer is a node's page, or why there is none.
type Answer struct {
	Node string
	Page *seen.Page
	Err  error
	// Lost is how many records the node has lost since its previous page.
	Lost uint64
	// Interrupted is set if the node has not recorded all the time since its previous page.
	Interrupted bool
}

// Reader reads each record of a cluster once. Its methods must not overlap.
type Reader struct {
	Cluster Cluster
	mu      sync.Mutex
	last    map[string]seen.Page // without records and counts
}

// read asks a node for what follows its last page.
func (r *Reader) read(ctx context.Context, node string, q seen.Query, length time.Duration, each func(Answer)) error {
	r.mu.Lock()
	last, known := r.last[node]
	r.mu.Unlock()
	if known && q.Last == 0 {
		q = q.Following(&last)
	}
	return r.Cluster.Pages(ctx, node, q, length, func(p *seen.Page) {
		a := Answer{Node: node, Page: p, Lost: p.LostSince(&last)}
		since := seen.Node{Since: last.Now, Until: p.Now, Seconds: p.Seconds - last.Seconds}
		a.Interrupted = !last.Now.IsZero() && (!last.Started.Equal(p.Started) || last.Recording && !p.Recording ||
			since.Paused() > 0)
		last = *p
		last.Records, last.Counts = nil, nil
		r.mu.Lock()
		if r.last == nil {
			r.last = map[string]seen.Page{}
		}
		r.last[node] = last
		r.mu.Unlock()
		each(a)
	})
}

// Ask asks some nodes once. The answers are in the order of the nodes.
func (r *Reader) Ask(ctx context.Context, nodes []string, q seen.Query) []Answer {
	answers := make([]Answer, len(nodes))
	turns := make(chan struct{}, nodesAtOnce)
	var all sync.WaitGroup
	for i, node := range nodes {
		turns <- struct{}{}
		all.Go(func() {
			defer func() { <-turns }()
			answers[i] = Answer{Node: node, Err: errors.New("its agent gave no answer")}
			if err := r.read(ctx, node, q, 0, func(a Answer) { answers[i] = a }); err != nil {
				answers[i] = Answer{Node: node, Err: err}
			}
		})
	}
	all.Wait()
	return answers
}

// Follow watches all nodes. A node that fails is tried again, and its error is sent once. The caller has to read the
// channel until it is closed, which happens after ctx has ended.
func (r *Reader) Follow(ctx context.Context) <-chan Answer {
	answers := make(chan Answer)
	var all sync.WaitGroup
	for _, node := range r.Cluster.Nodes() {
		all.Go(func() {
			for failing := false; ctx.Err() == nil; {
				err := r.read(ctx, node, seen.Query{Watch: true}, streamFor, func(a Answer) {
					failing = false
					answers <- a
				})
				if err == nil || ctx.Err() != nil {
					continue
				}
				if !failing {
					answers <- Answer{Node: node, Err: err}
				}
				failing = true
				select {
				case <-ctx.Done():
				case <-time.After(retryAfter):
				}
			}
		})
	}
	go func() {
		all.Wait()
		close(answers)
	}()
	return answers
}
