package boundary

// Readiness describes whether a node can hold addresses from ExternalIPPools. Each agent announces the readiness of its
// node by gossip, so the string values must not change.
type Readiness string

// The values of Readiness. A member is a node whose agent takes part in the gossip.
const (
	// Ready members forward packets, and can configure a new address.
	Ready Readiness = ""
	// Recovering members are expected to be ready soon, because their agent or their switch is restarting. They keep
	// their addresses, but get a new one only if no ready member can take it.
	Recovering Readiness = "recovering"
	// Stale members have lost their watches of the API server, and are otherwise treated like Recovering members.
	Stale Readiness = "stale"
	// NoLink and NoRouter members have lost the link or the router of a pool address, or have only just regained it.
	// They get a new address only if no other member can take it. Agents of version 0.6 treat them like Stale members.
	NoLink   Readiness = "no-link"
	NoRouter Readiness = "no-router"
	// Unable members cannot forward: they are booting, or their switch stays down. They hold no address.
	Unable Readiness = "unable"
)
