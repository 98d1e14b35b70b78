// Package operator tests the procedures that the docs give to cluster operators. The tests run in the cluster that
// "make cluster" creates, with the programs and the Helm chart that "make dist" builds. Run them with
// "make cluster-test".
package operator
