// Package operator tests the procedures that the docs give to cluster operators. The tests run in the cluster of make
// cluster, with the programs and the chart of make dist. The make targets are cluster-upgrade, cluster-diagnose,
// cluster-rollout and cluster-default-deny.
package operator
