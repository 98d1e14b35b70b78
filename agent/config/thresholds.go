package config

// Thresholds overrides internal size limits, so that a test with three nodes reaches the code for large clusters. Only
// tests set these limits. A zero field selects the production value, which is a constant next to the code that uses the
// limit.
type Thresholds struct {
	GroupBits    int // bits of dp_hash that one group uses; at least 4, Open vSwitch's minimum
	Buckets      int // buckets in a group that hashes header fields
	GroupIDBits  int // bits of the hash of a unit's name that determine its group IDs
	FirstPortion int // units of one kind that a cold start renders per turn; also scales the batches of an audit
	Wirings      int // links that are created or deleted at once
	Conjunctions int // conjunction actions in one policy flow
	RuleHashBits int // bits of the hash in a policy rule's ID
	RulesPerHash int // policy rules whose IDs share a hash
	RelayPeers   int // nodes to which one flow copies an ICMP error
	StandIns     int // external IPv4 addresses that the agent serves

	DomainAddresses int // allowed addresses from DNS replies, per Pod; at least 4
}
