// Package operator does in the cluster of make cluster what the docs tell an operator to do, with the programs and the
// chart of make dist: make cluster-upgrade, make cluster-diagnose, make cluster-rollout, make cluster-default-deny.
package operator
