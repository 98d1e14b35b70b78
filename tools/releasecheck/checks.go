//go:build linux

package main

// check is one row of the table.
type check struct {
	name string
	// make are the arguments of make. If it is empty, the name is the target.
	make []string
	// cluster is set if the targets create the cluster of make cluster, which is deleted afterwards.
	cluster bool
	// needs are the programs that its targets do not install.
	needs []string
}

func inCluster(target string) check {
	return check{name: target, make: []string{"cluster", target}, cluster: true}
}

// checks are the long tests of docs/development/testing.md. Those that need the least come first.
var checks = []check{
	{name: "check"},
	{name: "readme"},
	{name: "crds"},
	{name: "race", needs: []string{"gcc"}},
	{name: "test-long"},
	{name: "seeds"},
	{name: "cyclonus"},
	{name: "kube-proxy"},
	{name: "kube-proxy-old"},
	{name: "soak-kube-proxy"},
	{name: "soak"},
	{name: "museum"},
	{name: "suites-museum"},
	{name: "try-museum"},
	{name: "bench"},

	{name: "e2e", make: []string{"e2e", "LONG=1"}},
	{name: "test-ovs", make: []string{"test-ovs", "OVS_SCENARIOS=scenarios/"}},
	{name: "suites-ovsdummy", make: []string{"suites", "BACKEND=ovsdummy"}},
	{name: "fidelity"},
	{name: "fuzz-real"},
	{name: "compat"},
	{name: "test-resolvers", needs: []string{"dig", "coredns"}},
	{name: "conformance-serve", needs: []string{"etcd", "kube-apiserver", "kubectl"}},
	{name: "test-dist", make: []string{"test-dist", "DIST_TESTS=."}},
	{name: "bench-real"},

	{name: "e2e-kernel", make: []string{"e2e-kernel", "LIST=e2e/kernel.txt"}},
	{name: "e2e-kernel-3.1", make: []string{"e2e-kernel", "OPENVSWITCH=3.1"}},
	{name: "suites-kernel", make: []string{"suites", "BACKEND=kernel"}},
	{name: "test-encryption"},
	{name: "test-handover"},
	{name: "test-load"},
	{name: "bench-kernel"},
	{name: "cluster-kubeadm", needs: []string{"etcd", "kube-apiserver", "kubeadm", "kubelet"}},

	{name: "cluster-upgrade", make: []string{"cluster-upgrade", "conformance", "cluster-uninstall"}, cluster: true},
	inCluster("cluster-run"),
	inCluster("cluster-rollout"),
	inCluster("cluster-diagnose"),
	inCluster("cluster-default-deny"),
	inCluster("conformance-policies"),
	inCluster("conformance-policy-api"),
	{name: "bad-days", cluster: true},
}

func (c check) arguments() []string {
	if len(c.make) == 0 {
		return []string{c.name}
	}
	return c.make
}
