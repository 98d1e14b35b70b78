package ownership

// Stage is the state of something that a node needs in order to serve an address, such as a router or the API server. A
// candidate loses its grade sooner than a holder does, and regains it later. A fault that all nodes share therefore
// moves no address, and a flapping link moves it at most once.
//
//	Working ──▶ Failing ──the holder's delay──▶ Failed
//	   ▲         │   ▲                            │
//	   │         ▼   │                            │
//	   └─────── OnProbation ◀─────────────────────┘
type Stage uint8

// The stages, from the best to the worst.
const (
	// Working means that the node has the dependency, and has not lost it recently.
	Working Stage = iota
	// OnProbation means that the dependency has just returned. That affects the node only as a candidate.
	OnProbation
	// Failing means that the dependency was just lost. That affects the node only as a candidate.
	Failing
	// Failed means that the loss has lasted, and also lowers the grade in the node's claims.
	Failed
	// Missing means that the node has no network card for the address, although another node of the pool has one. That
	// is how the node was built, so no other node shares this as a fault.
	Missing
)

// IsLost reports whether the node lacks the dependency at present.
func (s Stage) IsLost() bool { return s >= Failing }
