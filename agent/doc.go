// Package agent implements the logic of Towtank's node agent. It watches Kubernetes objects and CNI requests, and
// configures Open vSwitch and Linux on one node for Pods, Services, Egresses and network policies.
//
// The same code runs in production and in the simulator, because it has no goroutines, clock or I/O of its own. Package
// [towtank/agent/shell] runs it on a real node, and package [towtank/sim] runs it on simulated nodes. To test the
// agent's behaviour, use package [towtank/tank] instead of calling this package.
//
// # Running a Loop
//
// [New] creates a [Loop] from a configuration and from [Seams], the interfaces through which the agent reaches the
// switch, the host, the API server and the clock. Call [Loop.Start], and then pass each event to [Loop.Handle]. The
// Loop schedules further work through the function Seams.Post. A Loop is not safe for concurrent use, so run all its
// methods and all posted functions one at a time.
//
// [Loop.Stop] leaves the node's configuration in place, so traffic keeps flowing. To hand the node's Egress IPs over to
// other nodes first, pass the event from [Loop.Leaving] to Handle, and wait until [Loop.Left] returns true.
//
// # From an event to a write
//
// The agent divides its work into units, such as one Pod or one Service port. An event updates the agent's tables, and
// each unit that has read a changed row becomes dirty. The Loop renders the dirty units into flows, routes and rules,
// compares these with what the node has, and writes only the difference. If the node rejects a write, the Loop retries
// that unit with a backoff.
//
// After a restart, the agent reads the node's state and follows the same steps. A node that is already correct
// therefore gets no writes.
//
// The README in this directory explains how to add a feature, and docs/architecture.md describes the design.
package agent
