package plan

import (
	"net/netip"

	"towtank/internal/try/plan/needs"
	"towtank/internal/try/policy"
)

// World holds facts from the input that affect connections, such as the API server's addresses and the policies of
// other plugins. Most facts about a single Pod or workload are in Workload instead.
type World struct {
	// APIServerBackends are the Services that the API server calls: webhooks, APIServices and conversions of custom
	// resources.
	APIServerBackends []Backend
	// APIServer has the endpoints of Service default/kubernetes, and APIServerIPs its ClusterIPs, if the input has
	// them.
	APIServer    []netip.AddrPort
	APIServerIPs []netip.Addr
	// Foreign lists the policies that only other network plugins enforce.
	Foreign []Foreign
	needs.Found
	Monitors []Monitor
	// UsesTCPForDNS is set if any Workload sends its DNS queries over TCP.
	UsesTCPForDNS bool
	// DNSCache is the address of NodeLocal DNSCache, if the input has it.
	DNSCache netip.Addr
	// DNSCacheAddresses are all addresses on which NodeLocal DNSCache listens, which may include the ClusterIP of the
	// cluster's DNS.
	DNSCacheAddresses []netip.Addr
	// OperatorSelectors is true for the NetworkPolicy selectors that appear to select an operator's Pods. The key is
	// the policy's ID, a space and the selector's field path.
	OperatorSelectors map[string]bool
	// RunsCilium is set if the input has Cilium's agents or one of its resources.
	RunsCilium bool
	// RunsTowtank is set if the input is a bundle, or has Towtank's agents, their settings or one of its custom
	// resources.
	RunsTowtank bool
	// ServedNames maps a DNS name, which may have a wildcard, to the ID of the Ingress, route or Service that is
	// published under it.
	ServedNames map[string]string
	// NodeAddresses has the addresses that the input gives for a node, by its name. The simulation may use others.
	NodeAddresses map[string][]netip.Addr
	// PodNetworks are the Pod CIDRs of all Nodes. It is nil unless the input has them for every node.
	PodNetworks []netip.Prefix
	// FoldedClasses is the number of Workloads that represent Pods which folding omitted.
	FoldedClasses int
}

// Foreign is a policy of another network plugin, such as Cilium, Calico or Antrea. The simulated agents do not enforce
// it.
type Foreign struct {
	// ID identifies the policy, as in "CiliumNetworkPolicy shop/db". It is a key of Plan.Objects, and Plan.Where
	// accepts it.
	ID string
	// Ingress and Egress are set if the policy may affect that direction.
	Ingress, Egress bool
	// Computed is the policy's translation for package policy, or nil if it was not translated.
	Computed []*policy.Policy
	// MaySelect reports whether the policy may apply to a Pod. It returns true whenever that cannot be ruled out.
	MaySelect func(namespace string, namespaceLabels, podLabels map[string]string) bool
}
