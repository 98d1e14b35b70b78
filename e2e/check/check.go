// Package check tells who reaches what in a real cluster, and why not. It has two Pods on each node, one of them in the
// node's own network, in a Namespace that is removed at the end. They dial each other, Services, node ports, DNS, the
// Kubernetes API and a host outside.
//
//	Run ──exec through the API server──▶ peer in a Pod of node1 ──packets──▶ peer in a Pod of node2
//	 └──▶ Report ──▶ Print                                                   Service, …    (e2e/peer)
package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"towtank/e2e/remote"
)

// ErrNoCluster is wrapped if nothing could be asked: there is no API server, or it does not let us in.
var ErrNoCluster = errors.New("no cluster")

// permissionError is an ErrNoCluster that says what the API server has refused.
type permissionError struct{ error }

func (m permissionError) Error() string { return "missing rights: " + m.error.Error() }

func (m permissionError) Unwrap() []error { return []error{ErrNoCluster, m.error} }

// Options are what an operator may say.
type Options struct {
	Kubeconfig string         // "": as kubectl finds it
	Context    string         // of that file; "": its current one
	Image      string         // that has towtank-peer; "": that of each node's agent
	Outside    netip.AddrPort // a server of HTTP outside the cluster; invalid: none is asked
	Say        func(Check)    // is called with each Check that has no client, when it is known
	// Timeout limits the whole run, and Nodes the number of nodes that get test Pods. Zero selects the default.
	Timeout time.Duration
	Nodes   int
}

// Check is one thing that was looked at.
type Check struct {
	What string `json:"what"`           // a row of the table, or who is to be ready
	From string `json:"from,omitempty"` // who asked; "": it was read from the API
	To   string `json:"to,omitempty"`
	OK   bool   `json:"ok"`
	Seen string `json:"seen,omitempty"` // the address that a host outside saw
	Why  string `json:"why,omitempty"`  // it is not reached
	// Untested is set if the API reports no problem, but no packet was sent. OK is true then.
	Untested bool `json:"untested,omitempty"`
	// Advice is set if To recommends a change. OK is true then.
	Advice bool `json:"advice,omitempty"`
}

// Report has everything that was looked at.
type Report struct {
	Checks  []Check `json:"checks"`
	Seconds float64 `json:"seconds"`
}

// OK says whether all is as it should be.
func (r *Report) OK() bool {
	for _, c := range r.Checks {
		if !c.OK {
			return false
		}
	}
	return true
}

// The defaults of Options. A run has to report within a minute what is wrong. Every test Pod connects to every other
// one, so the number of connections grows with the square of the nodes.
const (
	DefaultTimeout = 55 * time.Second
	DefaultNodes   = 20
)

// timeouts are the shares of a run's time-out.
type timeouts struct {
	api      time.Duration // for the API server, or there is none
	podStart time.Duration // for the Pods
	retry    time.Duration // a connection that fails is tried again for this long: a new Service takes a moment
}

func splitTimeout(timeout time.Duration) timeouts {
	share := func(seconds time.Duration) time.Duration { return timeout / (DefaultTimeout / time.Second) * seconds }
	return timeouts{api: share(10), podStart: share(25), retry: share(6)}
}

// Run looks at everything once. Its Namespace is removed on every way out.
func Run(ctx context.Context, o Options) (*Report, error) {
	remoteCluster, err := remote.ConnectTo(o.Kubeconfig, o.Context)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoCluster, err)
	}
	startPeer := func(namespace, pod string) (dialer, int, error) { return remoteCluster.Peer(namespace, pod) }
	return (&cluster{remoteCluster, startPeer}).check(ctx, o)
}

func (c *cluster) check(ctx context.Context, o Options) (*Report, error) {
	began := time.Now()
	unlimited := ctx
	o.Timeout, o.Nodes = cmp.Or(o.Timeout, DefaultTimeout), cmp.Or(o.Nodes, DefaultNodes)
	limits := splitTimeout(o.Timeout)
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	r := &Report{}
	record := func(list ...Check) {
		for _, x := range list {
			r.Checks = append(r.Checks, x)
			o.Say(x)
		}
	}
	first, done := context.WithTimeout(ctx, limits.api)
	state, err := c.readState(first)
	done()
	switch {
	case apierrors.IsForbidden(err):
		return nil, permissionError{err}
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrNoCluster, err)
	}
	record(c.antreaProtections(ctx, state)...)
	if state.noAgent != nil && o.Image == "" { // with an image it may find out more
		if len(r.Checks) == 0 {
			return nil, state.noAgent
		}
		record(Check{What: "Agents", Why: state.noAgent.Error()})
		r.Seconds = time.Since(began).Seconds()
		return r, nil
	}
	record(state.agentChecks()...)
	record(state.versionCheck())

	s, err := c.newTestNamespace(ctx, limits, began.Add(o.Timeout))
	if apierrors.IsForbidden(err) {
		return nil, permissionError{err}
	} else if err != nil {
		return nil, err
	}
	defer s.remove()
	nodes := state.sampleNodes(o.Nodes)
	clients, started, err := s.startClients(ctx, state, nodes, o.Image)
	if err != nil {
		return nil, err
	}
	record(started...)
	apiCtx, cancelAPI := context.WithTimeout(ctx, limits.api)
	record(c.encryptionChecks(apiCtx, state, nodes)...)
	record(c.egressAdvice(apiCtx, state)...)
	record(c.firewallAdvice(apiCtx, state, nodes)...)
	cancelAPI()

	probes := s.planProbes(clients, nodes, state, o.Outside)
	runProbes(ctx, probes, limits.retry)
	if i := slices.IndexFunc(probes, func(t *probe) bool { return t.row == rowOutside && t.observedSource() != "" }); i >= 0 {
		more, err := s.probeEgresses(ctx, clients, state, probes[i])
		probes = append(probes, more...)
		if err != nil {
			record(Check{What: "Egress", Why: err.Error()})
		}
	}
	record(state.egressChecks(probes)...)

	// The present state explains the results best. They are kept even if the time is up, or if it cannot be read.
	last, done := context.WithTimeout(unlimited, limits.api)
	defer done()
	if now, err := c.readState(last); err == nil {
		state = now
	}
	if slices.ContainsFunc(probes, func(t *probe) bool { return !t.ok }) {
		state.policies = s.readPolicies(last, state)
	}
	r.Checks = append(r.Checks, state.explain(probes)...)
	r.Seconds = time.Since(began).Seconds()
	return r, nil
}
