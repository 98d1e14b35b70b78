// Package ovs models one Open vSwitch (OVS) bridge: OpenFlow tables, groups, meters, connection tracking and OVSDB
// ports. The model has no clock and no randomness, so the same calls always produce the same packets.
//
//	               ApplyPorts ApplyMeters ApplyBundle         Tick, NextDeadline
//	                    │          │          │                      │
//	Receive ────► extract ► tables ► actions ► groups ► learn   timers (flows, connections)
//	ReceiveTunnel   (key)    (tuple     │  ▲
//	PacketOut                 space)    ct ┘ conntrack: zones, NAT, recirculation
//	                                    └──► Output, Tunnel, PacketIn
//
// The fields of an incoming packet are packed into a key, an array of 64-bit words (layout.go, extract.go). Flows match
// masked words (table.go, conjunction.go), and actions modify words (pipeline.go). On output, the packet is rebuilt
// from the key.
//
// Start reading at switch.go, which has Config and the life cycle, then bundle.go, which installs flows, and
// pipeline.go, which runs them. Connection tracking is in conntrack.go, connstate.go and nat.go. The differences of the
// kernel datapath are in kernelct.go and flowcache.go.
//
// The switch rejects a flow or group that uses a feature which is not modelled, and the error names the feature. Like
// OVS, it rejects a flow that refers to a missing group or meter, but accepts a flow that outputs to a missing port.
// Where OpenFlow leaves a choice, such as between two matching flows of equal priority, the model chooses
// deterministically.
//
// To inspect a switch, use SetTracer, DumpText, ConntrackText, BucketPackets and Counters. To benchmark it, run:
//
//	go test -bench . ./sim/ovs
package ovs
