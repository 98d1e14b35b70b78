package model

// clientKind classifies the source of a connection.
type clientKind int

// These are the kinds of clients. FromWorkload is the ordinary kind: a workload of the input manifests, in a namespace
// that is being tested.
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

// These are the names and name prefixes that users write in their expected results for clients and targets that are not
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

// IsElsewhere reports whether the client represents Pods in namespaces that the input manifests do not contain, such as
// "any Pod with app=web in another namespace" (see AbsentClass). The output lists such a client by itself.
//
// It is false for a client that represents unknown Pods in a namespace of the input. The output lists the workloads of
// that namespace instead of such a client.
func (c *Client) IsElsewhere() bool {
	return c.Kind == FromAbsent && c.Workload.Assumed.Class.Selector != nil
}
