package model

// clientKind classifies the source of a connection.
type clientKind int

// These are the kinds of clients. FromWorkload is a tested workload of the input manifests.
const (
	FromWorkload  clientKind = iota
	FromAssumed              // a Pod that is not in the input
	FromElsewhere            // a workload outside the tested namespace
	FromOutside              // any host outside the cluster that no rule names
	FromNetwork              // an outside network that a rule names
	FromAPIServer
	FromAbsent // a class of Pods that the input lacks; see AbsentClass
	FromRouted // like FromOutside, but with a route to Pod IPs; used only by expectations
)

// Client is a source of connections: a workload, a host or network outside the cluster, or the API server.
type Client struct {
	Index int
	Kind  clientKind
	// ID identifies the client across compared clusters and in a file of expectations. Title is its display name.
	ID, Title string
	Workload  *Workload
	Region    *Region
	Related   []string // the objects that affect what the client can reach
}

// These are the names and name prefixes by which a file of expectations refers to clients and targets other than the
// workloads of the input manifests.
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

// IsElsewhere reports whether the client represents a class of Pods in namespaces that the input manifests do not
// contain (see AbsentClass). The output shows such classes as clients. It does not show a class in a namespace of the
// input, and lists the workloads of that namespace instead.
func (c *Client) IsElsewhere() bool {
	return c.Kind == FromAbsent && c.Workload.Assumed.Class.Selector != nil
}
