// Package fabric models the network between nodes and external hosts as one Ethernet switch with VLANs. The network can
// be partitioned or lose frames, and its machines can be powered off. Start with Fabric.Attach.
//
//	n1 eth0 ──┐                 ┌── ext eth0        trunk ports: native VLAN untagged, others tagged
//	n2 eth0 ──┤  learns MACs    ├── lab eth0        access ports: one VLAN, untagged
//	n3 eth0 ──┘  per VLAN       └── router of a VLAN network
//
// A frame goes to the port where its destination was last seen, or else is flooded to its VLAN. Deliveries take no
// virtual time, and run one after the other on the packet.Queue that all devices share.
package fabric
