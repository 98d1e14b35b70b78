// Package sim simulates a Kubernetes cluster and its network. Each node runs Towtank's real agent against models of
// Open vSwitch, Linux, the kubelet and the API server. Packets pass through the flows, routes and rules that the agents
// have written.
//
// Most tests should use package [towtank/tank] or a scenario file, which are built on this package.
// docs/reference/simulator.md lists what the models leave out. A model generally returns an error for a feature that it
// does not implement.
//
// # Running a World
//
// [New] creates an empty [World]. Add machines with [World.AddNode] and [World.AddExternal], and create objects through
// the simulated API server in the field World.Kube. [World.Probe] opens a connection and returns its [Result]. Methods
// such as [World.NodeDown], [World.SetPartition] and [World.AddFault] inject failures.
//
// Time is virtual, and passes only when the World runs its events. [World.Settle] runs them until the agents have no
// work left, and [World.Advance] runs them for a given time.
//
// A World uses no goroutines, and is not safe for concurrent use. Its seed decides the order of simultaneous events and
// every random choice, so the same calls with the same seed give the same [World.LogHash].
//
// # Large clusters
//
// With more than 32 nodes, the simulator takes these shortcuts:
//
//   - The ARP request or neighbour solicitation for a tunnel peer goes only to the node that has the address.
//   - An agent learns up to 10 ms late, and in one event, that members, their readiness or claims have changed.
//   - EndpointSlices follow what kubelets report up to 100 ms late, as with the controller manager's flag
//     --endpointslice-updates-batch-period.
//   - The event log has only a hash of a write with more than 20 objects.
//
// # Running another program on the nodes
//
// A [Program], such as kube-proxy, can run on every node, beside the agent or instead of it:
//
//	program := sim.Program{Name: "mine", Kinds: []kube.Kind{kube.KindService}, Start: start}
//	f, err := fuzz.Generate(seed, fuzz.DefaultConfig())
//	run := fuzz.Do(f, fuzz.RunOptions{Seed: seed, Hook: func(w *sim.World) { w.SetProgram(program) }})
//
// Follow these rules when you write one:
//
//   - Start is called whenever the program starts on a node, and returns the event handler.
//   - The handler gets an event for each object of the Kinds that is added, modified or deleted, and one of type Synced
//     after the first list of each kind. It must not change the event's object.
//   - Read the node through [Node.Netns], whose method Exec runs ip, iptables, ipset, sysctl and conntrack.
//   - Wrap each change in [Process.Write], which logs it. The classes of writes are in [towtank/sim/effects].
//   - Use [Process.After] and [Process.Now] instead of goroutines and clocks, and sort whatever depends on the order of
//     a map.
package sim
