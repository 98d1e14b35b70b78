// Package fidelity compares the simulator's models with the real implementations, on random input:
//
//   - the switch (towtank/sim/ovs) with Open vSwitch, starting in fidelity_test.go;
//   - the host (towtank/sim/host) with Linux, starting in host_test.go;
//   - the OpenFlow codec (towtank/datapath/openflow) with ovs-ofctl, in both directions, in codec_test.go.
//
// A model must reject the same configuration and output the same packets as the real implementation. The switches must
// also have the same learned flows and conntrack entries.
package fidelity
