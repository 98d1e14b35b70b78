package join

// syncState is the state of the simulator's copy of an object, relative to the object in the real API server.
//
//	          changed               begun                changed
//	inSync ───────────▶ unwritten ───────────▶ writing ───────────▶ outdated
//	   ▲                  ▲    ▲     failed     │  │                   │
//	   │                  │    └────────────────┘  │                   │
//	   │                  └────────────────────────┼───────ended───────┘
//	   └───────────────────succeeded───────────────┘
type syncState uint8

const (
	// inSync: the copy has no change that the API server lacks.
	inSync syncState = iota
	// unwritten: the simulator has changed the copy, and the pair is in the queue of writes.
	unwritten
	// writing: a request is in flight. Only its goroutine may change objectPair.real, so watch events are queued.
	writing
	// outdated: like writing, but the simulator has changed the copy again since the request began.
	outdated
)

// afterChange returns the next state after the simulator has changed its copy of the object.
func (s syncState) afterChange() syncState {
	if s.inFlight() {
		return outdated
	}
	return unwritten
}

// afterWrite returns the next state after a write to the real API server has finished with the result err.
func (s syncState) afterWrite(err error) syncState {
	if s == writing && err == nil {
		return inSync
	}
	return unwritten
}

func (s syncState) inFlight() bool { return s == writing || s == outdated }

// actor is the side that created or is writing an object: the real API server or the simulator.
type actor uint8

const (
	apiServer actor = iota
	simulator
)

// ownership is the kind of cluster that the simulated nodes have joined: one that Towtank started itself, an existing
// cluster without real nodes, or an existing cluster that may have real nodes.
type ownership uint8

const (
	// ownedCluster: package controlplane runs the API server, which cannot dial a simulated address.
	ownedCluster ownership = iota
	// borrowedCluster: another program runs the API server, and there are no real nodes.
	borrowedCluster
	// sharedCluster: the cluster has real nodes, or may get them (Options.Beside).
	sharedCluster
)
