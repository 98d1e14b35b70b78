package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/diagnose/tracing"
	"towtank/internal/try/format"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// maxWitnesses limits how many nodes off the path are tried. Each attempt can last until a timeout.
const maxWitnesses = 3

// slowRead is how long trace reads nodes before it says that it is waiting.
const slowRead = 2 * time.Second

// maxCollections limits how often prepareCluster reads a cluster that keeps changing.
const maxCollections = 3

// prepareCluster is like collectAndPrepare, but reads the cluster again if its nodes differ from their desired state.
// Only the differences that two collections in a row show are real; the others come from a change in between.
func (t *terminal) prepareCluster(ctx context.Context, o *inspectOptions, s *bundle.Source,
	r tracing.Request) (*preparedTrace, error) {
	x, err := t.collectAndPrepare(ctx, o, s, r, nil)
	if err != nil || len(x.plan.Real.Differences)+len(x.plan.Real.Detached) == 0 {
		return x, err
	}
	for range maxCollections - 1 {
		x, err = t.collectAndPrepare(ctx, o, s, r, &x.plan.Real)
		if err != nil || len(x.plan.Real.Unconfirmed)+len(x.plan.Real.UnconfirmedDetached) == 0 {
			break
		}
	}
	return x, err
}

// collectAndPrepare rebuilds a real cluster in the simulator, and resolves trace request r against it. It reads the
// state of only the nodes on the packet's path. To find those nodes, it first computes the path from the Kubernetes
// objects alone. It then reads the nodes on the path and computes the path again, until no unread node appears.
//
// If none of these nodes can be read, it reads another node as a witness, whose agent knows which nodes are down.
// The argument earlier has the result of the previous collection, or is nil.
func (t *terminal) collectAndPrepare(ctx context.Context, o *inspectOptions, s *bundle.Source,
	r tracing.Request, earlier *plan.Real) (*preparedTrace, error) {
	b, err := s.Read(ctx)
	if err != nil {
		return nil, &exitError{exitUnavailable, err}
	}
	if earlier != nil {
		b.ConfirmWith(earlier)
	}
	var alreadyRead []string
	wasRead := func(node string) bool { return slices.Contains(alreadyRead, node) }
	witnesses := 0
	for {
		p, err := b.Plan("")
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		p = tracing.AsInstalled(p)
		x, err := prepareTrace(o, p, p.File, r)
		if err != nil {
			return nil, err
		}
		newNodes := slices.DeleteFunc(x.Nodes, wasRead)
		if len(newNodes) == 0 && len(p.Real.Compared) == 0 && witnesses < maxWitnesses {
			isUseless := func(node string) bool { return wasRead(node) || !slices.Contains(p.Real.Unread, node) }
			candidates := slices.DeleteFunc(s.Nodes(), isUseless)
			newNodes = candidates[:min(1, len(candidates))]
			witnesses++
		}
		if len(newNodes) == 0 {
			return x, nil
		}
		if err := t.readNodes(ctx, s, b, newNodes); err != nil {
			return nil, &exitError{exitUnavailable, err}
		}
		alreadyRead = append(alreadyRead, newNodes...)
	}
}

// readNodes reads the state of the given nodes into b. If that is slow, as it is for a stopped node, it says so.
func (t *terminal) readNodes(ctx context.Context, s *bundle.Source, b *bundle.Bundle, nodes []string) error {
	done := make(chan error, 1)
	go func() { done <- s.ReadNodes(ctx, b, nodes) }()
	select {
	case err := <-done:
		return err
	case <-time.After(slowRead):
		fmt.Fprintf(t.err, "waiting up to %s for the state of %s\n", s.NodeTimeout, strings.Join(nodes, ", "))
		return <-done
	}
}

// assumedPortsNote returns a note if a traced packet reaches a Pod that declares no ports. The simulation has to guess
// the ports on which such a Pod listens. Only the first such Pod is named, and the sender is ignored. The result is nil
// if there is no such Pod.
func assumedPortsNote(p *plan.Plan, s *runner.Step, from lang.Address) []string {
	for _, l := range s.Trace {
		if l.Node != from.String() && p.Workload("Pod "+l.Node).HasAssumedPorts {
			return []string{l.Node + " declares no ports: it is assumed to listen only on its Services' target ports"}
		}
	}
	return nil
}

// addRealNodeNotes adds notes about the real nodes on a packet's path to the trace result s. The notes list where a
// node's actual state differs from the state that its agent should have written, and which nodes were not read. If a
// difference changes the packet's verdict, s.Why names that difference.
func addRealNodeNotes(p *plan.Plan, seed uint64, s *runner.Step, live *runner.Live) {
	step, _ := lang.ParseStep(s.Text) // the step has run, so it parses
	traced, ok := step.(lang.Trace)
	if !ok || s.Outcome == runner.Fail {
		return
	}
	probe := lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}
	gotReply := s.Got.Verdict == string(sim.OK)
	nodes := tracing.Nodes(live, probe, s.Trace, gotReply)
	if detached, found := tracing.DetachedEnd(live, p, probe); found && !gotReply {
		nodes = append(nodes, detached.Node)
		s.Why = detached.String()
	}
	s.Detail = strings.Join(
		slices.Concat(format.Differences(p, nodes...), p.Real.Warnings, assumedPortsNote(p, s, traced.From)), "\n")
	s.Why = cmp.Or(decisiveDifferences(p, seed, traced, s.Got.Verdict), s.Why)
	if unread := format.Unread(p, nodes...); unread != "" {
		s.Why = strings.TrimPrefix(s.Why+". "+unread, ". ")
	}
}

// decisiveDifferences explains whether wrong flows or groups on real nodes have caused the verdict of a packet trace.
// Plan p lists where the nodes differ from the state that their agents should have written.
//
// If repairing those differences in the simulator changes the verdict, the result is a message that describes them and
// gives the changed verdict. In all other cases the result is "".
func decisiveDifferences(p *plan.Plan, seed uint64, traced lang.Trace, verdict string) string {
	if !slices.ContainsFunc(p.Real.Differences, func(d plan.Difference) bool { return d.Simulated }) {
		return ""
	}
	// The trace has left conntrack entries behind, so repeat the connection in a fresh simulation.
	fresh, err := reach.Build(p, seed)
	if err != nil {
		return ""
	}
	probe := lang.Probe{From: traced.From, To: traced.To, Flow: traced.Flow}
	probe.Flow.SPort = cmp.Or(probe.Flow.SPort, tracing.FirstPort)
	otherwise := ""
	why := paths.Decisive(fresh.World(), p, func() bool {
		sent, err := fresh.Try(probe)
		got := string(sent.Result.Verdict)
		if err != nil || got == verdict {
			return true
		}
		otherwise = cmp.Or(otherwise, got)
		return false
	})
	if why == "" {
		return ""
	}
	return fmt.Sprintf("%s. Otherwise the verdict would be %s", why, otherwise)
}
