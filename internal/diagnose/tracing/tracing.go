// Package tracing prepares the connection that towtank trace follows. It resolves the names of the client and the
// target, adds the parts that the simulated cluster lacks for this connection (an outside host, the rules of
// kube-proxy), and checks whether a real cluster is certain to give the same verdict. Start with Prepare.
package tracing

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/pods/portmap"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// FirstPort is the source port that the simulator gives to the first connection in a simulated cluster. Prepare assumes
// this port for the traced connection, unless the user names another.
const FirstPort = 40000

// Request is the connection to trace, as the user wrote it.
type Request struct {
	From, To string
	// Options are words such as sport=40001.
	Options []string
	// Namespace is the namespace for names that are given without one. It may be empty.
	Namespace string
}

// Command returns the simulator command that traces the connection, in the form "trace FROM -> TO OPTIONS".
func (r Request) Command() string {
	return fmt.Sprintf("trace %s -> %s", r.From, strings.Join(append([]string{r.To}, r.Options...), " "))
}

// IsPlain reports whether the request goes from a Pod to a Pod or to a Service's ClusterIP, with full names such as
// shop/web-0 and with r.Namespace empty. If the simulated cluster was built from a scenario file (a script for the
// simulator), such a request can be traced without calling Prepare.
func (r Request) IsPlain() bool {
	from, _ := lang.ParseAddress(r.From)
	to, _ := lang.ParseTarget(r.To)
	toPodOrService := to.Kind == lang.AddrPod || to.Kind == lang.AddrService
	return r.Namespace == "" && from.Kind == lang.AddrPod && toPodOrService
}

// Prepared is the result of Prepare: a request with its names resolved, the changes that the simulation needs before
// the trace, and the assumptions and doubts to show to the user.
type Prepared struct {
	// Request has From and To resolved to addresses of the scenario language.
	Request
	// Setup are the steps to run before the trace.
	Setup []lang.Step
	// Files are the manifests that the steps in Setup apply.
	Files []lang.Manifest
	// Notes describe the assumptions, for the user.
	Notes []string
	// Unknown explains why a real connection may get a different verdict than the trace. It is "" if there is no such
	// doubt.
	Unknown string
	// HasNoPath is set if the target has no address in the real cluster, so that any path would be made up. Unknown is
	// then set too.
	HasNoPath bool
	// Nodes are the nodes that decide the verdict.
	Nodes []string
}

// preparation holds the state of one call to Prepare.
type preparation struct {
	Prepared
	live  *runner.Live
	world *sim.World
	plan  *plan.Plan
	probe lang.Probe
	// domain is the target's DNS name, if the target is a host outside the cluster.
	domain string
	// lookup is the client's DNS lookup of domain. It is set only if the simulation had to invent the address.
	lookup paths.Lookup
}

// Prepare gets the running simulation, live, ready to trace the connection that the request r describes. It resolves
// the names in r, and may change the simulation, for example by adding an outside host or the rules of kube-proxy.
//
// The plan p describes the manifests or the real cluster that the simulation was built from. It is nil if the
// simulation was built from a scenario file (a script for the simulator), and then Prepare leaves it unchanged.
//
// A name that cannot be resolved may cause an error. Syntax errors are left for the trace itself to report.
func Prepare(live *runner.Live, p *plan.Plan, r Request) (Prepared, error) {
	x := &preparation{Prepared: Prepared{Request: r}, live: live, world: live.World(), plan: p}
	if err := x.resolve(); err != nil {
		return x.Prepared, fmt.Errorf("%s: %w", r.Command(), err)
	}
	step, _ := lang.ParseStep(x.Command())
	trace, ok := step.(lang.Trace)
	if !ok || (p != nil && p.IsAPIServer(trace.To.Address)) {
		return x.Prepared, nil
	}
	x.probe = lang.Probe{From: trace.From, To: trace.To, Flow: trace.Flow}
	x.probe.Flow.SPort = cmp.Or(x.probe.Flow.SPort, FirstPort)
	if p == nil {
		x.explainEgresses()
		return x.Prepared, nil
	}
	for _, setting := range p.Unsimulated {
		x.note("Assumed: %s.", setting.Text)
	}
	for _, down := range p.Down {
		x.note("Assumed: %s.", down)
	}
	x.checkPending()
	if x.HasNoPath {
		return x.Prepared, nil
	}
	if err := x.lookUpTarget(); err != nil {
		return x.Prepared, fmt.Errorf("%s: %w", r.Command(), err)
	}
	if err := x.addOutsideHosts(); err != nil {
		return x.Prepared, fmt.Errorf("%s: %w", r.Command(), err)
	}
	if f, err := live.Flow(x.probe); err == nil && f.To.IsValid() {
		if from := trace.From; p.Real.IsSet() && from.Kind == lang.AddrExternal && f.From.Ext != nil {
			x.note("%s has a made-up address. If a rule names networks, give the client's IP address.", from)
		}
		x.checkLoopbackHostPort(f)
		if err := x.checkService(f); err != nil {
			return x.Prepared, fmt.Errorf("%s: %w", r.Command(), err)
		}
		x.checkLoadBalancer(f)
		if !p.Real.IsSet() && x.Unknown == "" {
			x.Unknown = paths.Doubt(live, p, f)
		}
		x.Unknown = cmp.Or(x.Unknown, x.lookup.Doubt(f))
	}
	x.explainEgresses()
	if sent, err := live.Try(x.probe); err == nil {
		x.Nodes = append(x.Nodes, Nodes(live, x.probe, sent.Way, sent.Result.Verdict == sim.OK)...)
		x.Nodes = slices.Compact(slices.Sorted(slices.Values(x.Nodes)))
	}
	return x.Prepared, nil
}

// runSetup runs the given simulator commands, and appends each to x.Setup, the list of commands that precede the trace.
// It stops at the first error.
func (x *preparation) runSetup(steps ...lang.Step) error {
	for _, step := range steps {
		x.Setup = append(x.Setup, step)
		if err := x.live.Do(lang.Line{Step: step}); err != nil {
			return err
		}
	}
	return nil
}

func (x *preparation) note(format string, a ...any) {
	x.Notes = append(x.Notes, fmt.Sprintf(format, a...))
}

// checkLoopbackHostPort marks the result of the trace as uncertain, by setting x.Unknown, if the connection f goes from
// a node to a Pod's hostPort on that node's loopback address. The simulator does not support such connections.
func (x *preparation) checkLoopbackHostPort(f sim.Flow) {
	dialled := func(p corev1.ContainerPort) bool { return uint16(p.HostPort) == f.Port }
	for _, pod := range list[*corev1.Pod](x.world, kube.KindPod) {
		n := x.world.Node(pod.Spec.NodeName)
		if n == nil || !slices.ContainsFunc(portmap.Ports(pod), dialled) {
			continue
		}
		if f.To.IsLoopback() && n == f.From.Node && f.From.Pod == "" {
			x.Unknown = "host ports are not simulated on the loopback address"
		}
	}
}

// maxUnreadyNodes limits the extra nodes that the function Nodes returns for a connection that got no reply. These are
// the nodes of a client or target Pod that is not ready, or whose node is down.
const maxUnreadyNodes = 8

// Nodes returns the sorted names of the nodes whose switches processed a packet of the connection p. It reads them from
// traceLines, the trace of that connection in the running simulation, live.
//
// If gotReply is false, the result also includes up to maxUnreadyNodes nodes that run a client or target Pod that is
// not ready, or that are down. These nodes may be the reason why the connection got no reply.
func Nodes(live *runner.Live, p lang.Probe, traceLines []runner.TraceLine, gotReply bool) []string {
	visited := map[string]bool{}
	unready := map[string]bool{}
	for _, l := range traceLines {
		switch l.Event.(type) {
		case packet.Matched, packet.Missed:
			visited[l.Node] = true
		}
	}
	if !gotReply {
		for _, pod := range podsAtEnds(live, p) {
			n := live.World().Node(pod.Spec.NodeName)
			if n != nil && (!isReady(pod) || !n.Up()) && len(unready) < maxUnreadyNodes {
				unready[pod.Spec.NodeName] = true
			}
		}
	}
	maps.Copy(visited, unready)
	return append([]string{}, slices.Sorted(maps.Keys(visited))...)
}

// DetachedEnd returns the first Pod at an end of the connection that has no interface in the real cluster of the plan.
func DetachedEnd(live *runner.Live, p *plan.Plan, connection lang.Probe) (plan.DetachedPod, bool) {
	if len(p.Real.Detached) == 0 {
		return plan.DetachedPod{}, false
	}
	for _, pod := range podsAtEnds(live, connection) {
		end := plan.DetachedPod{Pod: lang.PodRef{Namespace: pod.Namespace, Name: pod.Name}, Node: pod.Spec.NodeName}
		if slices.Contains(p.Real.Detached, end) {
			return end, true
		}
	}
	return plan.DetachedPod{}, false
}

// podsAtEnds returns the Pods at both ends of the connection p: the client Pod, and the target Pod or the Pods that the
// target Service selects.
func podsAtEnds(live *runner.Live, p lang.Probe) []*corev1.Pod {
	var svc *corev1.Service
	f, err := live.Flow(p)
	if err == nil {
		svc = frontendAt(live.World(), f).service
	}
	return slices.DeleteFunc(list[*corev1.Pod](live.World(), kube.KindPod), func(pod *corev1.Pod) bool {
		address := lang.Address{Kind: lang.AddrPod, Namespace: pod.Namespace, Name: pod.Name}
		selected := svc != nil && svc.Namespace == pod.Namespace && len(svc.Spec.Selector) > 0 &&
			labels.SelectorFromSet(svc.Spec.Selector).Matches(labels.Set(pod.Labels))
		dialled := slices.Contains(pod.Status.PodIPs, corev1.PodIP{IP: f.To.String()})
		return address != p.From && address != p.To.Address && !selected && !dialled
	})
}

func isReady(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// list returns all objects of a kind from the simulated API server.
func list[T any](w *sim.World, kind kube.Kind) (out []T) {
	for _, o := range w.Kube.List(kind) {
		out = append(out, o.(T))
	}
	return out
}

// get returns an object from the simulated API server, or nil if it does not exist.
func get[T any](w *sim.World, kind kube.Kind, namespace, name string) T {
	o, _ := w.Kube.Get(kind, namespace, name)
	found, _ := o.(T)
	return found
}
