package plan

import (
	"net/netip"

	"towtank/internal/try/policy"
)

// World is what the manifests say about connections, besides their workloads and the objects that go into the cluster.
type World struct {
	// Called are the Services that the API server calls: webhooks, APIServices and conversions of custom resources.
	Called []Backend
	// APIServer has the endpoints of Service default/kubernetes, and APIServerIPs its ClusterIPs, if the input has
	// them.
	APIServer    []netip.AddrPort
	APIServerIPs []netip.Addr
	// Foreign are the policies that only other network plugins enforce.
	Foreign []Foreign
	// Needs are the Services that containers are configured to dial.
	Needs []Need
	// Hosts are the other names with a dot that they are configured to dial.
	Hosts []Need
	// Dangling are the names that look like those of Services, and that no Service of the input has.
	Dangling []Need
	Monitors []Monitor
	// AsksOverTCP is set if any Workload does.
	AsksOverTCP bool
	// DNSCache is the address of NodeLocal DNSCache, if the input has it.
	DNSCache netip.Addr
	// DNSCacheAddresses also has the others on which it listens, such as the ClusterIP of the cluster's DNS.
	DNSCacheAddresses []netip.Addr
	// SelectsOperated has the selectors that describe the Pods of an operator, by a policy's ID, a space and the field.
	SelectsOperated map[string]bool
	// RunsCilium is set if the input has Cilium's agents or one of its resources.
	RunsCilium bool
	// RunsTowtank is set if the input has Towtank's settings or one of its resources.
	RunsTowtank bool
	// ServedNames has the Ingress, route or Service that is published under a name. A name may have a wildcard.
	ServedNames map[string]string
	// NodeAddresses has the addresses that the input gives for a node, by its name. The simulation may use others.
	NodeAddresses map[string][]netip.Addr
	// PodNetworks are the Pod CIDRs of all Nodes. It is nil unless the input has them for every node.
	PodNetworks []netip.Prefix
	// FoldedClasses is how many Workloads stand for Pods that are not simulated.
	FoldedClasses int
}

// Foreign is a policy of Cilium, Calico or Antrea. The simulator does not enforce it.
type Foreign struct {
	// ID names it, as in "CiliumNetworkPolicy shop/db". Plan.Objects has its spec, and Plan.Where its place.
	ID string
	// Ingress and Egress are set if it may affect that direction.
	Ingress, Egress bool
	// Computed is its translation, or nil if it has none.
	Computed []*policy.Policy
	// MaySelect reports whether it may apply to a Pod. It is true whenever that cannot be ruled out.
	MaySelect func(namespace string, namespaceLabels, podLabels map[string]string) bool
}

// Need is a Service of the input that the env, the args or a ConfigMap of a container names.
type Need struct {
	// Of is the Pod or workload, and Field the place in it, for Plan.Where.
	Of, Field          string
	Namespace, Service string
	// Host is set instead of the Service in World.Hosts.
	Host string
	// Port is 0 if none is named.
	Port int
	// Source says where the name stands, as in "env CART_ADDR". It never contains a value.
	Source string
}
