package config

// Thresholds lowers the sizes at which the agent changes its method, so that a test with three nodes reaches the code
// for large clusters. Only scenarios set them. A field that is 0 has its production value, which is a constant
// beside the code that uses it.
type Thresholds struct {
	GroupBits    int // of dp_hash that one group uses; at least 4, because Open vSwitch uses no fewer
	Buckets      int // of a group that hashes header fields
	GroupIDBits  int // of a unit's name that go into the IDs of its groups
	FirstPortion int // units of one kind in a turn of a cold start
	Wirings      int // links that are created or deleted at once
	Conjunctions int // actions of one policy flow
	RuleHashBits int // of the hash in a policy rule's ID
	RulesPerHash int // policy rules whose IDs share a hash
	RelayPeers   int // nodes to which one flow copies an ICMP error
	StandIns     int // external IPv4 addresses that the agent serves

	DomainAddresses int // that a Pod has received from DNS, and that rules allow; at least 4
}
