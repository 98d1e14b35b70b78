package model

// clientKind says what a client is.
type clientKind int

const (
	FromWorkload  clientKind = iota
	FromAssumed              // a Pod that is not in the input
	FromElsewhere            // a workload of another namespace than the one that is tested
	FromOutside              // everybody outside the cluster whom no rule names
	FromNetwork              // a network outside that a rule names
	FromAPIServer
	FromAbsent // all Pods of a class that selectors describe; see absent.go
	FromRouted // as FromOutside, but it connects straight to Pods; only expectations are about it
)

// Client is a workload, or somebody who dials and is no Pod.
type Client struct {
	Index int
	Kind  clientKind
	// ID is the same in two clusters, and names it in a file of expectations. The title is for people.
	ID, Title string
	Workload  *Workload
	Region    *Region
	Related   []string // objects that decide what it reaches
}

// The names of clients and targets that are no workloads of the input.
const (
	OutsideID     = "outside"
	APIServerID   = "api-server"
	DNSID         = "dns"
	AssumedPrefix = "assumed/"
	RoutedID      = AssumedPrefix + OutsideID + "/routed"
	ServicePrefix = "svc/"
	WebhookPrefix = "webhook/"
	Anything      = "*"
)

// IsElsewhere reports whether a client is a class of absent Pods in no namespace of the input. The views leave out the
// other classes, because they name the workloads of those namespaces.
func (c *Client) IsElsewhere() bool {
	return c.Kind == FromAbsent && c.Workload.Assumed.Class.Selector != nil
}
