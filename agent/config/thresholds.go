package config

// Thresholds overrides internal size limits, so that a test with three nodes reaches the code for large clusters. Only
// tests set these limits. A zero field selects the production value, which is a constant next to the code that uses the
// limit.
type Thresholds struct {
	GroupBits   int `json:"GroupBits"`   // bits of dp_hash that one group uses; at least 4, Open vSwitch's minimum
	Buckets     int `json:"Buckets"`     // buckets in a group that hashes header fields
	GroupIDBits int `json:"GroupIDBits"` // bits of the hash of a unit's name that determine its group IDs
	// FirstPortion is the number of units of one kind that a cold start renders per turn. It also scales the batches of
	// an audit.
	FirstPortion int `json:"FirstPortion"`
	Wirings      int `json:"Wirings"`      // links that are created or deleted at once
	Conjunctions int `json:"Conjunctions"` // conjunction actions in one policy flow
	RuleHashBits int `json:"RuleHashBits"` // bits of the hash in a policy rule's ID
	RulesPerHash int `json:"RulesPerHash"` // policy rules whose IDs share a hash
	RelayPeers   int `json:"RelayPeers"`   // nodes to which one flow copies an ICMP error
	StandIns     int `json:"StandIns"`     // external IPv4 addresses that the agent serves

	DomainAddresses int `json:"DomainAddresses"` // allowed addresses from DNS replies, per Pod; at least 4
}
