package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/config/settings"
	"towtank/agent/pods/podinterface"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Real holds the facts about a real cluster or a repository that are not Kubernetes objects. Examples are the agents'
// settings and the datapath state in a support bundle.
type Real struct {
	// Settings are the agents' settings, or nil if they are unknown. Datapath is lang.Kernel or lang.Userspace.
	Settings *settings.File
	Datapath string
	// KubeProxy is set if the agents run without proxyAll, and IPVS if a node has the link of kube-proxy's IPVS mode.
	KubeProxy, IPVS bool
	// OnLink lists the networks, besides the node subnets, that all machines treat as directly connected. It is the
	// option onLink of towtank serve.
	OnLink []netip.Prefix
	// Served is set if the objects come from towtank serve. Its network is known, so none is assumed for pools.
	Served bool
	// Compared are the nodes whose state was read and compared, and Unread are the other nodes that are up.
	Compared, Unread []string
	// Down are the nodes that the cluster treats as dead. The simulation powers them off.
	Down []DownNode
	// Differences are the datapath objects on real nodes that differ from what their agents should have written.
	Differences []Difference
	// Unconfirmed are further differences, which an earlier collection has not shown. They are not simulated.
	Unconfirmed []Difference
	// Detached are the running Pods that have no interface on their real nodes.
	Detached []DetachedPod
	// UnconfirmedDetached are further such Pods, which an earlier collection has not shown. They are not simulated.
	UnconfirmedDetached []DetachedPod
	// Answers are the DNS answers that the nodes have stored for rules with domain names.
	Answers []DNSAnswer
	// Warnings are messages about parts of the bundle that were not read or not understood.
	Warnings []string
	// AllPolicies is set if the input is known to have all NetworkPolicies of the cluster.
	AllPolicies bool
	// Referred has the Flux and Argo CD objects whose references were followed, by ID. The value is nil if their
	// manifests are in the input, and otherwise the reason why they are not.
	Referred map[string]error
	// Incomplete has the namespaces for which a part of the input could not be rendered. "" stands for all.
	Incomplete []string
	// NamespaceLabels has extra labels for each namespace. A label with the same key in the Namespace's manifest wins.
	NamespaceLabels map[string]untyped.Fields
	// NotEnforcing lists the nodes whose agents do not enforce policies, in a cluster where other agents do.
	NotEnforcing []string
	Mode
}

// Mode holds the options that decide whether the simulation enforces policies, whether it reproduces the outages in a
// dump, and whether invalid settings of the agents are an error.
type Mode struct {
	// Enforce is set if the user wants policies to be evaluated as if they were enforced, whatever the settings are.
	Enforce  bool
	Simulate Simulation
	// KeepOutages powers off the nodes that a dump shows as down. It is not set for towtank try, because a node that
	// happened to be down must not fail the gate for manifests.
	KeepOutages bool
	// Earlier is set for the earlier version in a comparison. Invalid settings are then only a warning, so that they do
	// not block the change that fixes them.
	Earlier bool
	// EarlierAddresses has the addresses of Egresses in the earlier version of a comparison.
	EarlierAddresses EgressAddresses
}

// Simulation selects when the simulated agents enforce policies. With any value, Plan.Enforcement still describes
// whether the real agents enforce policies.
type Simulation int

// These are the values of Simulation. The simulated agents enforce policies:
//   - with EnforceIfAnyDoes, if any real agent may enforce them;
//   - with EnforceIfAllDo, only if all real agents do;
//   - with EnforceAlways, whatever the real agents do.
const (
	EnforceIfAnyDoes Simulation = iota
	EnforceIfAllDo
	EnforceAlways // the flows of a bundle are then recomputed
)

// DNSAnswer records that the Pod with the IP Client has resolved the domain Name to the IP Server.
type DNSAnswer struct {
	Client, Server netip.Addr
	Name           string
}

// IsSet reports whether r has data from a real cluster. That is the case if it lists a node.
func (r Real) IsSet() bool { return len(r.Compared)+len(r.Unread)+len(r.Down) > 0 }

// DownNode is a node of a real cluster that is down. Evidence is a clause that says how that is known.
type DownNode struct{ Name, Evidence string }

func (d DownNode) String() string { return escape.Line(d.Name + " is down, because " + d.Evidence) }

// DetachedPod is a running Pod of a real cluster that has no interface on its node.
type DetachedPod struct {
	Pod  lang.PodRef
	Node string
}

func (d DetachedPod) String() string {
	return escape.Line(fmt.Sprintf("Pod %s runs, but has no interface on %s: %s", d.Pod, d.Node, podinterface.Remedy))
}

// detachSteps returns the steps that remove the interfaces of the Pods in p.Real.Detached. The Pods keep their
// statuses, so they remain endpoints, as they do in the real cluster.
func (p *Plan) detachSteps() (steps []lang.Step) {
	for _, d := range p.Real.Detached {
		pod := p.byID["Pod "+d.Pod.String()]
		if pod != nil && pod.Live && pod.Text("spec", "nodeName") == d.Node && slices.Contains(p.kept, pod) {
			steps = append(steps, lang.CNI{Op: "del", ID: "-", Pod: d.Pod, Node: lang.NodeRef{Name: d.Node}})
		}
	}
	if steps == nil {
		return nil
	}
	return append(steps, lang.Settle{})
}

// Difference describes a datapath object, such as a flow, that is missing, changed or unexpected on a real node.
type Difference struct {
	Node string
	// These are the actual and the desired object. The first is nil if the object is missing, and the second is nil if
	// the object should not exist.
	Actual, Desired datapath.Object
	// OwnerID is the ID of the Kubernetes object that needs the desired object, or "" if the node itself needs it.
	OwnerID string
	// Release is the agent's release if that differs from this program's. Such an agent may correctly write other
	// objects.
	Release string
	// Simulated is set once the scenario reproduces the difference in the simulated switch.
	Simulated bool
}

// Object returns the datapath object that the node has (d.Actual). If the node lacks the object, it returns the one
// that the node should have (d.Desired).
func (d *Difference) Object() datapath.Object {
	if d.Actual != nil {
		return d.Actual
	}
	return d.Desired
}

func (d *Difference) String() string {
	kind := string(d.Object().Kind())
	owner := ""
	if d.OwnerID != "" {
		owner = " of " + d.OwnerID
	}
	if d.Object().Kind() == datapath.KindIPTables {
		kind += " rule"
	}
	one := "a " + kind
	if strings.ContainsAny(kind[:1], "aeiou") {
		one = "an " + kind
	}
	text := fmt.Sprintf("%s has %s that its agent should have removed: %s", d.Node, one, d.Actual)
	switch f, isFlow := d.Actual.(*openflow.Flow); {
	case d.Actual == nil:
		text = fmt.Sprintf("%s lacks %s%s: %s", d.Node, one, owner, d.Desired)
	case d.Desired != nil:
		text = fmt.Sprintf("%s has a changed %s%s: %s, in place of %s", d.Node, kind, owner, d.Actual, d.Desired)
	case isFlow && !openflow.OurCookie(f.Cookie()):
		return escape.Line(fmt.Sprintf("%s has a flow that Towtank did not write: %s", d.Node, d.Actual))
	}
	if d.Release != "" {
		text += fmt.Sprintf(" (this may be normal for its release, %s)", d.Release)
	}
	return escape.Line(text)
}

// Command returns an ovs-ofctl command that gives a healthy node the same missing, changed or unexpected object as d
// describes. It returns "" if the object is not an OpenFlow flow or group.
func (d *Difference) Command() string {
	verb := ""
	argument := d.Object().String()
	switch o := d.Object().(type) {
	case *openflow.Flow:
		verb = "add-flow"
		if d.Actual == nil {
			verb, argument = "--strict del-flows", o.Key().Name
		}
	case *openflow.Group:
		verb = "add-group"
		if d.Actual == nil {
			verb, argument = "del-groups", fmt.Sprint("group_id=", o.ID())
		}
	default:
		return ""
	}
	return fmt.Sprintf(`ovs-ofctl %s %s "%s"`, verb, sim.Bridge, strings.ReplaceAll(argument, `"`, `\"`))
}
