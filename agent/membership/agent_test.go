package membership

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"towtank/agent/boundary"
)

// testAgent drives the Gossip of the node n1. It answers each request at once, from its tables. Node nK has the address
// 10.0.0.K.
type testAgent struct {
	*Gossip
	t     *testing.T
	clock time.Time

	// isOff has the nodes that do not reply to pings. The router replies unless isRouterOff is set.
	isOff       map[string]bool
	isRouterOff bool
	// switchResult is the result of each ping through a switch.
	switchResult SwitchResult
	// joinable has the metadata of the agents that a join makes members, and identities has the results of Identify.
	joinable   map[string]Metadata
	identities map[string]Result
	// isSlow has the nodes whose requests get no result.
	isSlow map[string]bool
	// updatesToDiscard is the number of metadata updates that memberlist is going to discard.
	updatesToDiscard int

	// outputs has all outputs, and events has all events that were due.
	outputs []Output
	events  []boundary.MembersEvent
}

const testTimeout = 15 * time.Second

var ready = MetadataOf(boundary.Ready)

func addressOf(name string) netip.Addr { return netip.MustParseAddr("10.0.0." + name[1:]) }

func nodesNamed(names ...string) map[string]netip.Addr {
	nodes := map[string]netip.Addr{}
	for _, name := range names {
		nodes[name] = addressOf(name)
	}
	return nodes
}

// firstNames returns n1, n2 and so on.
func firstNames(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint("n", i+1))
	}
	return names
}

// startingAgent returns an agent that does not know the Nodes yet.
func startingAgent(t *testing.T) *testAgent {
	a := &testAgent{
		t:          t,
		clock:      time.Unix(1000, 0),
		isOff:      map[string]bool{},
		joinable:   map[string]Metadata{},
		identities: map[string]Result{},
		isSlow:     map[string]bool{},
	}
	a.Gossip = NewGossip(a.clock, Config{
		Node:    "n1",
		Timeout: testTimeout,
		Rejoin:  time.Minute,
		Random:  rand.New(rand.NewPCG(1, 2)).IntN,
	})
	a.join("n1", ready)
	return a
}

// joinedAgent returns an agent in a cluster of the given size, in which all nodes are ready members.
func joinedAgent(t *testing.T, nodes int) *testAgent {
	a := startingAgent(t)
	for _, name := range firstNames(nodes) {
		a.joinable[name] = ready
	}
	a.setNodes(firstNames(nodes)...)
	clear(a.joinable)
	a.outputs = nil
	return a
}

// settle carries out the outputs until there are no more.
func (a *testAgent) settle() {
	output := a.TakeOutput()
	a.outputs = append(a.outputs, output)
	if output.Changed {
		if e, isDue := a.TakeEvent(); isDue {
			a.events = append(a.events, e)
		}
	}
	for _, request := range output.Requests {
		if !a.isSlow[request.To.Node] {
			a.Done(a.clock, request.ID, a.perform(request))
			a.settle()
		}
	}
	if output.Advertise {
		if a.updatesToDiscard > 0 {
			a.updatesToDiscard--
		} else {
			a.join("n1", a.Metadata())
		}
		a.AdvertiseDone(a.clock)
		a.settle()
	}
}

func (a *testAgent) perform(request Request) Result {
	name := request.To.Node
	switch request.Kind {
	case Ping:
		return Result{OK: !a.isOff[name]}
	case PingThroughSwitch:
		return Result{Switch: a.switchResult}
	case ProbeWitnesses:
		if a.isRouterOff {
			return Result{Upstream: RouterSilent}
		}
		return Result{Upstream: WitnessReplied}
	case Join, Reconnect:
		metadata, isJoinable := a.joinable[name]
		if isJoinable {
			a.join(name, metadata)
		}
		return Result{OK: isJoinable}
	case Identify:
		return a.identities[name]
	}
	return Result{}
}

// wait advances the clock, and runs each timer at its deadline.
func (a *testAgent) wait(d time.Duration) {
	end := a.clock.Add(d)
	for next := a.Deadline(); !next.IsZero() && !next.After(end); next = a.Deadline() {
		a.clock = next
		a.Tick(next)
		a.settle()
	}
	a.clock = end
}

func (a *testAgent) setNodes(names ...string) {
	a.SetPeers(a.clock, nodesNamed(names...))
	a.settle()
}

func (a *testAgent) join(name string, metadata Metadata) {
	a.MemberAlive(a.clock, name, addressOf(name), metadata)
	a.settle()
}

// lose reports that the named agent has stopped responding to gossip.
func (a *testAgent) lose(name string) {
	a.MemberGone(a.clock, name, ready)
	a.settle()
}

// kill switches the named node off, which gets it declared dead at once.
func (a *testAgent) kill(name string) {
	a.isOff[name] = true
	a.lose(name)
}

func (a *testAgent) leave(name string) {
	a.MemberGone(a.clock, name, Leaving)
	a.settle()
}

func (a *testAgent) receive(claims ...boundary.Claim) {
	a.ReceiveClaims(a.clock, claims)
	a.settle()
}

func (a *testAgent) lastEvent() boundary.MembersEvent { return a.events[len(a.events)-1] }

// requested returns the target of each request of the given kind so far.
func (a *testAgent) requested(kind RequestKind) (names []string) {
	for _, request := range collect(a, func(o Output) []Request { return o.Requests }) {
		if request.Kind == kind {
			names = append(names, request.To.Node)
		}
	}
	return names
}

// collect concatenates one field of all outputs so far.
func collect[T any](a *testAgent, field func(Output) []T) (all []T) {
	for _, output := range a.outputs {
		all = append(all, field(output)...)
	}
	return all
}

// expect fails the test if got differs from want. An empty list equals nil.
func expect[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	sameAddress := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
	if diff := cmp.Diff(want, got, sameAddress, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func sorted(names []string) []string { return slices.Sorted(slices.Values(names)) }
