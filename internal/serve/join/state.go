package join

// state says how the simulator's copy of an object relates to the API server's.
//
//	          changed               begun                changed
//	inSync ───────────▶ unwritten ───────────▶ writing ───────────▶ outdated
//	   ▲                  ▲    ▲     failed     │  │                   │
//	   │                  │    └────────────────┘  │                   │
//	   │                  └────────────────────────┼───────ended───────┘
//	   └───────────────────succeeded───────────────┘
type state uint8

const (
	// inSync: the copy has no change that the API server lacks.
	inSync state = iota
	// unwritten: the simulator has changed the copy, and the pair is in the queue of writes.
	unwritten
	// writing: a request is in flight. Only its goroutine may change pair.real, so watch events are queued.
	writing
	// outdated: as writing, but the simulator has changed the copy again since the request began.
	outdated
)

// changed returns the state after the simulator has changed the copy.
func (s state) changed() state {
	if s.inFlight() {
		return outdated
	}
	return unwritten
}

// ended returns the state after the request in flight has returned err.
func (s state) ended(err error) state {
	if s == writing && err == nil {
		return inSync
	}
	return unwritten
}

func (s state) inFlight() bool { return s == writing || s == outdated }

// party is who has created or is writing an object.
type party uint8

const (
	apiServer party = iota
	simulator
)

// ownership says whose cluster the nodes have joined.
type ownership uint8

const (
	// ours: package controlplane runs the API server, which cannot dial a simulated address.
	ours ownership = iota
	// borrowed: another program runs the API server, and there are no real nodes.
	borrowed
	// shared: the cluster has real nodes.
	shared
)
