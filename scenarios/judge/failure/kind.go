package failure

// Kind classifies the reason for an unexpected result.
type Kind int

// The kinds of reasons, by subject. Their numbers are never stored.
const (
	Unknown Kind = iota

	// Pods
	NoPod
	NoAddress
	PodDeleted
	PodEnded
	PodUnscheduled
	PodNotReady
	PortClosed
	NoListener

	// Services
	NoService
	NoServicePort
	WrongFamily
	NoKubeProxy
	SkippedService
	OutsideSourceRanges
	NoEndpoint
	NoLocalEndpoint
	NoSelector
	SelectorMismatch
	WrongNamespace
	NoNamedPort
	StaleEndpointSlices

	// Egresses and pool addresses
	HostNetwork
	EgressNotSelecting
	EgressNotCovering
	EgressUnassigned
	EgressOverlap
	EgressNotUsed
	Placement
	StaticAddress
	NoPool

	// Network policies
	Denied
	Allowed
	OverBudget
	StalePolicies
	NotEnforced
	WronglyAllowed

	// The network
	NoHost
	OverMTU
	Partitioned
	PoweredOff
	SwitchDown
	Dropped
	NoWireGuardKey
	NoEncryptedRoute

	// Open connections and streams
	Unclosed
	Reset
	UnknownConnection
	BackendChanged
	StreamLoss
	StreamChanged
	Balancer

	// API objects
	NoObject
	FieldMismatch
)
