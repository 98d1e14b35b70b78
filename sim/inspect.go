package sim

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/inspect"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/lib/spelling"
	"towtank/sim/dryrun"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/ovs/cli"
)

// MarkedJournal returns the operations of the node's agents since the last World.Mark; see Journal.
func (n *Node) MarkedJournal() []effects.Entry { return n.journal[n.marked:] }

// Holders returns the names of the powered-on nodes that have the address ip on a link, or have a proxy neighbour entry
// for it. An address on kube-proxy's link kube-ipvs0 does not count. The names are in the order in which the nodes were
// added.
func (w *World) Holders(ip netip.Addr) []string {
	var out []string
	for _, n := range w.nodeOrder {
		if n.up && n.ns.Holds(ip) {
			out = append(out, n.name)
		}
	}
	return out
}

// Await runs events until cond returns true. It returns an error if that takes more virtual time than limit.
func (w *World) Await(cond func() bool, limit time.Duration) error { return w.queue.Await(cond, limit) }

// Exec runs a command such as ip, iptables or ovs-ofctl on the models of node n, as an administrator would, and returns
// the command's output.
func (w *World) Exec(n *Node, command string) (string, error) {
	if !n.up {
		return "", fmt.Errorf("node %s is off", n.name)
	}
	n.ByHand()
	n.commands++
	if n.agent != nil && !n.agent.dead && n.agent.loop != nil {
		defer n.checkSilentChange(n.Dump())
	}
	word := ""
	if words := strings.Fields(command); len(words) > 0 {
		word = words[0]
	}
	switch {
	case slices.Contains(cli.Tools, word):
		if !n.ovsUp {
			return "", errOVSDown
		}
		defer n.recordTypedFlows(n.sw.Flows())
		return cli.Bridge{Name: Bridge, Switch: nodeSwitch{n.sw, n}}.Exec(command)
	case !slices.Contains(hostTools, word):
		known := slices.Concat(hostTools, cli.Tools)
		return "", fmt.Errorf("%s: command not modelled%s (known: %s)", word, spelling.Hint(word, known),
			strings.Join(known, ", "))
	}
	defer n.checkLinks()
	return n.ns.ExecTyped(command)
}

// hostTools are the commands that World.Exec accepts, besides the OVS tools.
var hostTools = []string{
	"ip", "iptables", "ip6tables", "iptables-restore", "ip6tables-restore", "iptables-save", "ip6tables-save",
	"ipset", "sysctl", "conntrack",
}

// nodeSwitch adapts a node's switch for the OVS tools. Adding or deleting an internal port also creates or deletes its
// device on the host.
type nodeSwitch struct {
	Switch
	n *Node
}

func (s nodeSwitch) ApplyPorts(ops []datapath.Op) []datapath.OpResult { return s.n.applyPorts(ops) }

// ExecPod runs a command in the network namespace of the Pod with the given namespace/name, and returns its output.
func (w *World) ExecPod(key, command string) (string, error) {
	s := kubeletOf(w).SandboxOf(key)
	if s == nil || s.Lost() {
		return "", fmt.Errorf("pod %s does not run", key)
	}
	w.tampered = append(w.tampered, key)
	return s.Net.ExecTyped(command)
}

// DumpText returns a node's state in the syntax of ovs-ofctl, ip and similar tools. section is "switch", "host", or
// "store" for the objects that the agent wants installed. An empty section selects all three.
func (w *World) DumpText(n *Node, section string) string {
	var b strings.Builder
	if section == "switch" || section == "" {
		fmt.Fprintf(&b, "# %s: switch\n%s", n.name, n.sw.DumpText())
		for _, st := range n.sw.Ports() {
			if st.Port != nil {
				b.WriteString(st.Port.String() + "\n")
			}
		}
	}
	if section == "host" || section == "" {
		fmt.Fprintf(&b, "# %s: host\n%s", n.name, n.ns.DumpText())
	}
	if (section == "store" || section == "") && n.agent != nil && n.agent.loop != nil {
		fmt.Fprintf(&b, "# %s: store\n", n.name)
		for _, u := range inspect.Units(loopOf(n.agent)) {
			u.Print(&b, n.describe(u.Name))
		}
	}
	return b.String()
}

// Service returns the agent's description of a Service, including where the agent would send a connection from
// clientIP. serviceRef identifies the Service, as NAMESPACE/NAME or ADDRESS:PORT/PROTOCOL.
func (n *Node) Service(serviceRef string, clientIP netip.Addr) (inspect.Service, error) {
	if n.agent == nil || n.agent.loop == nil {
		return inspect.Service{}, fmt.Errorf("the agent of %s does not run", n.name)
	}
	question, err := inspect.ParseQuestion(serviceRef)
	if err != nil {
		return inspect.Service{}, err
	}
	return question.Ask(loopOf(n.agent), clientIP), nil
}

// UnitBelongs reports whether u belongs to the Kubernetes object with the given kind, namespace and name. kind is
// "pod", "service", "egress" or "node". u is the name of a unit, which is a set of datapath objects that the agent
// computes together. u may also be an entry of agent.Loop.About, such as pod/NS/NAME.
//
// A Service in Options.SkipServices has a unit that lets its traffic bypass the agent's proxy. UnitBelongs returns
// false for that unit.
func UnitBelongs(u, kind, namespace, name string) bool {
	k, rest := unit.Split(u)
	switch kind {
	case "service":
		return (k == unit.ServicePort.Kind && strings.HasPrefix(rest, namespace+"/"+name+":")) ||
			(k == unit.ServiceHealth.Kind && rest == namespace+"/"+name)
	case "node":
		return k == unit.Node.Kind && rest == name
	case "pod":
		return (k == unit.PodEgress.Kind || k == unit.PodPolicy.Kind || k.Name == "pod") && rest == namespace+"/"+name
	case "egress":
		return (k.Name == "status" || k.Name == "egress") && rest == name
	}
	return false
}

// ObjectsOf returns the installed datapath objects of selected units. A unit is a named set of objects that the agent
// computes together. It is selected if match accepts its name, or one of the Kubernetes objects that it belongs to (see
// agent.Loop.About).
func (n *Node) ObjectsOf(match func(unit string) bool) []datapath.Object {
	if n.agent == nil || n.agent.loop == nil {
		return nil
	}
	there := map[datapath.Key]bool{}
	for _, o := range n.Dump() {
		there[o.Key()] = true
	}
	env := loopOf(n.agent).Env()
	seen := map[datapath.Key]bool{}
	var out []datapath.Object
	for _, u := range env.Store.Units() {
		if !match(u) && !slices.ContainsFunc(loopOf(n.agent).About(u), match) {
			continue
		}
		for _, o := range env.Store.Objects(u) {
			if there[o.Key()] && !seen[o.Key()] {
				seen[o.Key()] = true
				out = append(out, o)
			}
		}
	}
	return out
}

// Dump returns all of Towtank's objects on the node's switch and host, and the leftovers of Antrea's agent.
func (n *Node) Dump() []datapath.Object {
	return append(n.sw.Dump(), n.ns.Dump()...)
}

// SetPodReady sets the readiness of the Pod with the given namespace/name. The value stays in effect if the kubelet
// starts the Pod again.
func (w *World) SetPodReady(key string, ready bool) error {
	kubeletOf(w).SetReady(key, ready)
	ns, name, _ := strings.Cut(key, "/")
	return w.Kube.SetPodReady(ns, name, ready)
}

// EndServers stops the processes of a Pod, so that connections to its ports are refused. Its network stays until the
// Pod is deleted.
func (w *World) EndServers(key string) {
	kubeletOf(w).EndServers(key)
}

// SetEndpoints creates count endpoints for a Service that has no selector. The endpoints accept connections, and are
// assigned to the given nodes in round-robin order.
func (w *World) SetEndpoints(namespace, service string, count int, on []*Node) error {
	if len(on) == 0 {
		return errors.New("there is no node to put endpoints on")
	}
	return w.traffic.addEndpoints(namespace, service, count, on)
}

// Kinds returns every kind that an agent may watch, under any options.
func Kinds() []kube.Kind {
	return append(kindsOf(boundary.AgentKinds(true)), kube.KindClusterNetworkPolicy)
}

// DryRestart returns the datapath operations that the node's agent would apply if it restarted now. It changes nothing.
// The new agent gets its Kubernetes objects and gossip members from the simulator's own record (see Told), so the
// operations reveal state that the running agent has lost or confused.
//
// The result is empty if no agent has run, or while the agent is handing an IP address over to another node.
//
// Unless lateKind is "", the watch of that kind, such as "Egress", syncs only after the new agent has done all that it
// can do without that watch.
func (n *Node) DryRestart(lateKind string) ([]datapath.Op, error) {
	if n.agent == nil || n.agent.loop == nil {
		return nil, nil
	}
	if !loopOf(n.agent).Left() {
		return nil, nil // the agent keeps an address for its next holder, and a dry run cannot do a handover
	}
	cfg := n.config()
	t := n.agent.received
	if loopOf(n.agent).Observed() { // a client that watches connections would also watch the new agent
		cfg.FlowLog = config.FlowLogAll
	}
	objects := dryrun.Objects{
		Services: t.Services, Slices: map[string]*discoveryv1.EndpointSlice{}, Nodes: t.Nodes, Pods: t.Pods,
		Peers: t.Peers, Namespaces: t.Namespaces, Egresses: t.Egresses, EgressGroups: t.Groups, Pools: t.Pools,
		IPPools: t.IPPools, NetworkPolicies: t.Policies, ClusterPolicies: t.ClusterPolicies,
	}
	//determinism:ignore a slice belongs to one Service, so its key comes once
	for _, ofService := range t.Slices {
		maps.Copy(objects.Slices, ofService)
	}
	members := t.members
	members.Missed = false
	return dryrun.Restart(dryrun.Node{
		Config: cfg, Features: n.features(), Now: n.world.queue.Now, Switch: n.sw.Dump(), Host: n.ns.Dump(),
		Facts: n.sendFacts, Objects: objects, Members: members, Late: lateKind, ProbeRouter: n.agent.knownRouterStates,
	})
}

// Desired returns the objects that the node's agent wants installed, sorted by key.
func (n *Node) Desired() []datapath.Object {
	if n.agent == nil || n.agent.loop == nil {
		return nil
	}
	return loopOf(n.agent).Env().Store.Desired()
}
