// Package apiserver serves the simulated Kubernetes (package sim/kube) over HTTP, in real time, so that agents, the
// controller and any other client-go program run against it as they run against a cluster. Validation, defaults,
// conflicts, generations, statuses and the controllers come from the simulator. This package adds the HTTP protocol,
// and the faults that a scenario injects into it. Start reading at Server, in server.go.
//
//	client-go ──HTTP──▶ route.go ──▶ rest.go ──▶ Do ──▶ kube.Cluster ──▶ observer
//	    ▲                   │  client: by bearer token                       │
//	    │             fault.go: refuse, timeout, …                           ▼
//	    └──── watch.go ◀── gate.go: hold, close, cut ◀── history.go: the last writes of each kind
//
// A watch has no queue. It is a position in the history of its kind, and reads the later writes as far as its client's
// gate allows. A watch whose position is no longer in the history ends with 410 Gone.
//
// Each client, such as the agent of a node or the controller, has a name and is identified by its bearer token. Faults
// are set by the client's name.
package apiserver
