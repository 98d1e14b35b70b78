// Package ovs models one Open vSwitch bridge: OpenFlow tables, groups, meters, connection tracking and OVSDB ports. It
// has no clock of its own and no chance: the same calls give the same packets.
//
//	               ApplyPorts ApplyMeters ApplyBundle         Tick, NextDeadline
//	                    │          │          │                      │
//	Receive ────► extract ► tables ► actions ► groups ► learn   timers (flows, connections)
//	ReceiveTunnel   (key)    (tuple     │  ▲
//	PacketOut                 space)    ct ┘ conntrack: zones, NAT, recirculation
//	                                    └──► Output, Tunnel, PacketIn
//
// A packet becomes a key, an array of words with all its fields (layout.go, extract.go). Flows match words under masks
// (table.go), and actions change words (pipeline.go). When the packet leaves, it is made from the key again.
//
// Files: switch.go (Config, New, Stop, Start, Restart), ports.go, bundle.go (atomic bundles), meter.go,
// table.go and conjunction.go (lookup), pipeline.go (actions), group.go, learn.go, normal.go, conntrack.go,
// connstate.go (protocol states and timeouts), nat.go, dump.go, timers.go; of the kernel's datapath, kernelct.go and
// cache.go.
//
// A flow, group or port that uses something which is not modelled is refused, with an error that names it. What OVS
// refuses is refused with OVS's name of the error. What OVS accepts is accepted, even a flow to a port that does not
// exist. Where OpenFlow leaves a choice, as between two matching flows of one priority, it is always made in the same
// way.
//
// Inspect: SetTracer, DumpText, ConntrackText, BucketPackets, Counters. Benchmark:
// go test -bench . ./sim/ovs
package ovs
