// Package modes names the datapath types, tunnel types and load-balancer modes. The constants are untyped, because the
// fields that hold these values are strings. The traffic modes are in the package agent/config.
package modes

// The datapath types of Open vSwitch, as in the column datapath_type of a bridge.
const (
	KernelDatapath    = "system"
	UserspaceDatapath = "netdev"
)

// The tunnel types. Each is a value of the setting tunnelType, and also an interface type of Open vSwitch.
const (
	TunnelGeneve = "geneve"
	TunnelVXLAN  = "vxlan"
)

// The values of the setting loadBalancerMode, and of the Service annotation that overrides it.
const (
	// LoadBalancerNAT sends an endpoint's replies back through the node that received the request.
	LoadBalancerNAT = "nat"
	// LoadBalancerDSR is direct server return: the endpoint's node sends replies straight to the client.
	LoadBalancerDSR = "dsr"
)
