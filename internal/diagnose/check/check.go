// Package check implements towtank check, which tests connectivity in a real cluster and explains each failure. It
// starts two test Pods on each sampled node, one of them on the host network, in a Namespace that it deletes
// afterwards. The Pods connect to each other, and to Services, node ports, DNS, the Kubernetes API and an external
// host. Start reading at Run.
//
//	Run ──exec through the API server──▶ peer in a Pod of node1 ──packets──▶ peer in a Pod of node2
//	 └──▶ Report ──▶ Print                                                   Service, …    (internal/peer)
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

	"towtank/internal/remote"
)

// ErrNoCluster is wrapped by the error of Run if the API server cannot be reached, or denies access.
var ErrNoCluster = errors.New("no cluster")

// permissionError wraps a Forbidden error from the API server. It also matches ErrNoCluster.
type permissionError struct{ error }

func (m permissionError) Error() string { return "missing rights: " + m.error.Error() }

func (m permissionError) Unwrap() []error { return []error{ErrNoCluster, m.error} }

// errTimeUp replaces the errors of client-go about a deadline, which speak of its rate limiter or of a context.
var errTimeUp = errors.New("the time was up before the API server answered (see --timeout)")

// explainTimeout returns errTimeUp if a request has failed with err because of the deadline of ctx, and otherwise err.
// The rate limiter of client-go fails shortly before the deadline, with an error that does not wrap the context's.
func explainTimeout(ctx context.Context, err error) error {
	if deadline, has := ctx.Deadline(); has && time.Until(deadline) < 100*time.Millisecond {
		return errTimeUp
	}
	return err
}

// Options configures Run.
type Options struct {
	Kubeconfig string         // path of the kubeconfig file; "" finds it as kubectl does
	Context    string         // kubeconfig context; "" is the current context
	Image      string         // image with towtank-peer; "" uses each node's agent image
	Outside    netip.AddrPort // an HTTP server outside the cluster to connect to; optional
	Say        func(Check)    // receives each Check without a From as soon as it is known
	// Timeout limits the whole run, and Nodes the number of nodes that get test Pods. Zero selects the default.
	Timeout time.Duration
	Nodes   int
}

// Check is the result of one test. A test either opens a connection from a test Pod, or inspects the status of a
// component such as the agents.
type Check struct {
	What string `json:"what"`           // the table row, or the checked component, such as "Agents"
	From string `json:"from,omitempty"` // the client that connected; "" for a status check
	To   string `json:"to,omitempty"`
	OK   bool   `json:"ok"`
	Seen string `json:"seen,omitempty"` // the source address that the external host saw
	Why  string `json:"why,omitempty"`  // the reason for a failure
	// Untested is set if the API reports no problem, but no packet was sent. OK is true then.
	Untested bool `json:"untested,omitempty"`
	// Advice is set if To recommends a change. OK is true then.
	Advice bool `json:"advice,omitempty"`
}

// Report holds the results of all checks of one Run, and its duration.
type Report struct {
	Checks  []Check `json:"checks"`
	Seconds float64 `json:"seconds"`
}

// OK reports whether all checks passed.
func (r *Report) OK() bool {
	for _, c := range r.Checks {
		if !c.OK {
			return false
		}
	}
	return true
}

// The defaults of Options.Timeout and Options.Nodes. A run should report its findings within a minute. Every test Pod
// connects to every other one, so the number of connections grows with the square of the nodes.
const (
	DefaultTimeout = 55 * time.Second
	DefaultNodes   = 20
)

// timeouts holds the time limits for the phases of one call of Run. Each limit is a fraction of Options.Timeout.
type timeouts struct {
	api       time.Duration // for each phase that reads from the API server
	nodeStart time.Duration // for the kubelets to notice that their agents are ready
	podStart  time.Duration // for the test Pods to start
	retry     time.Duration // how long failed connections are retried: a new Service takes a moment
}

func splitTimeout(timeout time.Duration) timeouts {
	share := func(seconds time.Duration) time.Duration { return timeout / (DefaultTimeout / time.Second) * seconds }
	return timeouts{api: share(10), nodeStart: share(15), podStart: share(30), retry: share(6)}
}

// Run checks the cluster once, and returns the results. It deletes its test Namespace at the end, also on an error or a
// signal.
func Run(ctx context.Context, o Options) (*Report, error) {
	remoteCluster, err := remote.Connect(o.Kubeconfig, o.Context)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoCluster, err)
	}
	startPeer := func(namespace, pod string) (dialer, int, error) { return remoteCluster.Peer(namespace, pod) }
	return (&cluster{remoteCluster, startPeer, connectFromHere}).check(ctx, o)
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
	c.awaitNodes(ctx, state, limits.nodeStart)
	record(c.antreaSettings(ctx, state)...)
	record(c.oldPoolChecks(ctx)...)
	record(c.antreaProtections(ctx, state)...)
	if state.noAgent != nil && o.Image == "" { // with an explicit image, the test Pods can start without agents
		if len(r.Checks) == 0 {
			return nil, state.noAgent
		}
		record(Check{What: "Agents", Why: state.noAgent.Error()})
		r.Seconds = time.Since(began).Seconds()
		return r, nil
	}
	record(state.agentChecks()...)
	record(state.versionCheck())
	controller := make(chan []Check, 1) // It takes some seconds, in which the test Pods can start.
	go func(state *clusterState) { controller <- c.controllerChecks(ctx, state, limits.nodeStart+limits.retry) }(state)
	unused := c.unusedEgresses(ctx, state, limits.api/2) // before an Egress can select the test Pods

	s, err := c.newTestNamespace(ctx, limits, began.Add(o.Timeout), state.testServiceLabels())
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
	record(state.retiredAdvice()...)
	record(state.proxyNameAdvice()...)
	record(c.egressAdvice(apiCtx, state)...)
	record(c.firewallAdvice(apiCtx, state, nodes)...)
	record(state.kubeProxyAdvice(apiCtx, c.nodesToClean(apiCtx, state, nodes), c.hasKubeProxyRules)...)
	cancelAPI()

	probes := s.planProbes(clients, nodes, state, o.Outside)
	runProbes(ctx, probes, limits.retry)
	if slices.ContainsFunc(probes, func(t *probe) bool { return !t.ok && t.service != "" }) {
		s.awaitEndpoints(ctx, clients)
	}
	recheck(ctx, probes)
	reportsSource := func(t *probe) bool { return t.row == rowOutside && t.observedSource() != "" }
	if i := slices.IndexFunc(probes, reportsSource); i >= 0 {
		more, err := s.probeEgresses(ctx, clients, state, probes[i])
		probes = append(probes, more...)
		if err != nil {
			record(Check{What: "Egress", Why: err.Error()})
		}
	}
	record(state.egressChecks(probes)...)
	record(unused...)
	record(s.loadBalancerChecks(ctx, state, clients)...)
	record(<-controller...)
	record(loadAdvice(probes)...)

	// Read the state again, because the latest state explains failures best. Do so even if the run has timed out, and
	// fall back to the earlier state on an error.
	last, done := context.WithTimeout(unlimited, limits.api)
	defer done()
	if now, err := c.readState(last); err == nil {
		state = now
	}
	if slices.ContainsFunc(probes, func(t *probe) bool { return !t.ok }) {
		state.policies = s.readPolicies(last, state)
	}
	record(state.awaitInterfaceEvents(ctx)...)
	record(c.interfaceChecks(unlimited, limits.api/2)...)
	r.Checks = append(r.Checks, state.explain(probes)...)
	r.Seconds = time.Since(began).Seconds()
	return r, nil
}
