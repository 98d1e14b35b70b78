package plan

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/ground/plain"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Real is what is known of a real cluster besides its objects.
type Real struct {
	// Settings are those of its agents, as options of a scenario; Datapath is lang.Kernel or lang.Userspace.
	Settings []lang.Setting
	Datapath string
	// KubeProxy is set if the agents run without proxyAll, and IPVS if a node has the link of kube-proxy's IPVS mode.
	// SkipServices is the agents' setting. None of these is in Settings: the simulated agents serve every Service.
	KubeProxy, IPVS bool
	SkipServices    []string
	// Compared are the nodes that were read, and Unread the others.
	Compared, Unread []string
	// Differences are where nodes are not as their agents should have written them.
	Differences []Difference
	// Answers are those that the nodes have stored for rules with domain names.
	Answers []Answer
	// Doubts say what was not read, or not understood.
	Doubts []string
	// AllPolicies is set if the input is known to have all NetworkPolicies of the cluster.
	AllPolicies bool
	// Referred has the objects whose references were followed: nil if the input has their manifests, or else why not.
	Referred map[string]error
	// Incomplete has the namespaces for which a part of the input could not be rendered. "" stands for all.
	Incomplete []string
	// NamespaceLabels has, by namespace, the labels that it gets unless its manifest has others.
	NamespaceLabels map[string]Fields
	// NotEnforcing are the nodes whose agents do not enforce policies, if those of other nodes do.
	NotEnforcing []string
	Mode
}

// Mode says how a command wants the agents' settings to be treated.
type Mode struct {
	// Enforce is set if the user wants policies to be judged as if they were enforced, whatever the settings are.
	Enforce  bool
	Simulate Simulation
	// Earlier is set for the earlier version of a comparison. Wrong settings in it must not block their own repair.
	Earlier bool
}

// Simulation says when simulated agents enforce policies. Plan.Enforcement still says if the real ones do not.
type Simulation int

// The simulations.
const (
	EnforceIfAnyDoes Simulation = iota
	EnforceIfAllDo
	EnforceAlways // a bundle's flows are then written anew
)

// Answer says that a Pod has received an address for a domain name.
type Answer struct {
	Client, Server netip.Addr
	Name           string
}

// IsSet reports whether the cluster is a real one.
func (r Real) IsSet() bool { return len(r.Compared)+len(r.Unread) > 0 }

// Difference is one object of a real node that is not as it should be.
type Difference struct {
	Node string
	// Is is nil if the object is missing, Should if nobody wants it.
	Is, Should datapath.Object
	// For is the Kubernetes object that Should is there for, "" if it is the node itself.
	For string
	// Release is set if the agent is of another release, which may rightly write other objects.
	Release string
	// Simulated is set once the scenario makes the same difference in the tank.
	Simulated bool
}

// Object returns the one of Is and Should that there is.
func (d *Difference) Object() datapath.Object {
	if d.Is != nil {
		return d.Is
	}
	return d.Should
}

func (d *Difference) String() string {
	kind := string(d.Object().Kind())
	owner := ""
	if d.For != "" {
		owner = " of " + d.For
	}
	if d.Object().Kind() == datapath.KindIPTables {
		kind += " rule"
	}
	one := "a " + kind
	if strings.ContainsAny(kind[:1], "aeiou") {
		one = "an " + kind
	}
	text := fmt.Sprintf("%s has %s that its agent should have removed: %s", d.Node, one, d.Is)
	switch f, isFlow := d.Is.(*openflow.Flow); {
	case d.Is == nil:
		text = fmt.Sprintf("%s lacks %s%s: %s", d.Node, one, owner, d.Should)
	case d.Should != nil:
		text = fmt.Sprintf("%s has a changed %s%s: %s, in place of %s", d.Node, kind, owner, d.Is, d.Should)
	case isFlow && !openflow.OurCookie(f.Cookie()):
		return plain.Line(fmt.Sprintf("%s has a flow that Towtank did not write: %s", d.Node, d.Is))
	}
	if d.Release != "" {
		text += fmt.Sprintf(" (this may be normal for its release, %s)", d.Release)
	}
	return plain.Line(text)
}

// Command returns what makes the difference on a node without it, "" if it is not one of flows or groups.
func (d *Difference) Command() string {
	verb := ""
	argument := d.Object().String()
	switch o := d.Object().(type) {
	case *openflow.Flow:
		verb = "add-flow"
		if d.Is == nil {
			verb, argument = "--strict del-flows", o.Key().Name
		}
	case *openflow.Group:
		verb = "add-group"
		if d.Is == nil {
			verb, argument = "del-groups", fmt.Sprint("group_id=", o.ID())
		}
	default:
		return ""
	}
	return fmt.Sprintf(`ovs-ofctl %s %s "%s"`, verb, sim.Bridge, strings.ReplaceAll(argument, `"`, `\"`))
}
