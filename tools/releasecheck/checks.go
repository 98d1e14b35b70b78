//go:build linux

package main

// A lane is a scheduling class. It decides which other checks may run at the same time as a check.
type lane int

const (
	// realTime checks run one at a time. They mostly wait, but fail if the machine is slow.
	realTime lane = iota
	// background checks run in parallel with the realTime checks, at the lowest priority. They are not sensitive to
	// delays: they only compute, or run in a guest whose clock counts instructions.
	background
	// alone checks measure time, so they run after all others.
	alone
)

// check is one make invocation that must pass before a release. It has one row in the table of results.
type check struct {
	name string
	lane lane
	// makeArgs are the arguments for make. If there are none, name is the target.
	makeArgs []string
	// cluster is set if the targets create a test cluster (make cluster), which must be deleted afterwards.
	cluster bool
	// needs lists the programs that must already be installed, because the targets do not install them.
	needs []string
}

// inCluster returns a check that creates a test cluster, and then runs the given make targets against that cluster.
func inCluster(name string, targets ...string) check {
	return check{name: name, makeArgs: append([]string{"cluster"}, targets...), cluster: true}
}

// checks are the long tests in docs/development/testing.md. The checks with the fewest prerequisites come first.
var checks = []check{
	{name: "check", lane: background},
	{name: "readme", lane: background},
	{name: "crds", lane: background},
	{name: "race", needs: []string{"gcc"}},
	{name: "test-long-seeds", lane: background, makeArgs: []string{"test-long", "SEEDS=20"}},
	{name: "cyclonus", lane: background},
	{name: "kube-proxy", lane: background},
	{name: "kube-proxy-old", lane: background},
	{name: "soak-kube-proxy", lane: background},
	{name: "soak", lane: background},
	{name: "soak-again", lane: background},
	{name: "museum", lane: background},
	{name: "suites-museum", lane: background},
	{name: "try-museum", lane: background},
	{name: "bench", lane: alone},

	{name: "e2e", makeArgs: []string{"e2e", "LONG=1"}},
	{name: "e2e-jitter", makeArgs: []string{"e2e-jitter", "KEEP_LOGS=1"}}, // keeps the logs of a failure in e2e
	{name: "test-ovs", makeArgs: []string{"test-ovs", "OVS_SCENARIOS=scenarios/"}},
	{name: "suites-ovsdummy", makeArgs: []string{"suites", "BACKEND=ovsdummy"}},
	{name: "fidelity"},
	{name: "fuzz-real"},
	{name: "compat"},
	{name: "test-resolvers", needs: []string{"dig", "coredns"}},
	{name: "kube-proxy-real", needs: []string{"etcd", "kube-apiserver", "kubectl"}},
	{name: "test-serve-page", needs: []string{"etcd", "kube-apiserver", "kubectl", "helm", "chromium"}},
	{name: "conformance-serve", needs: []string{"etcd", "kube-apiserver", "kubectl"}},
	{name: "test-dist", makeArgs: []string{"test-dist", "DIST_TESTS=."}},
	{name: "bench-real", lane: alone},

	// suites-kernel comes first, because it uses only one processor and takes longer than the last four together.
	{name: "suites-kernel", lane: background, makeArgs: []string{"suites", "BACKEND=kernel"}},
	{name: "e2e-kernel", lane: background, makeArgs: []string{"e2e-kernel", "LIST=e2e/kernel.txt"}},
	{name: "e2e-kernel-3.1", lane: background, makeArgs: []string{"e2e-kernel", "OPENVSWITCH=3.1"}},
	{name: "test-encryption", lane: background, makeArgs: []string{"test-encryption", "ENCRYPTED="}},
	{name: "test-handover", lane: background},
	{name: "test-ipvs", lane: background},
	{name: "test-load", lane: background},
	{name: "bench-kernel", lane: background},
	{name: "cluster-kubeadm", needs: []string{"etcd", "kube-apiserver", "kubeadm", "kubelet"}},
	{name: "test-kind", needs: []string{"kube-apiserver", "kubeadm", "kubelet", "coredns"}},

	{name: "cluster-upgrade", makeArgs: []string{"cluster-upgrade", "conformance", "cluster-uninstall"}, cluster: true},
	inCluster("cluster-run", "cluster-run"),
	inCluster("cluster-operator", "cluster-rollout", "cluster-default-deny", "cluster-diagnose"),
	inCluster("cluster-policies", "conformance-policies", "conformance-policy-api"),
	{name: "bad-days", cluster: true},
}

func (c check) arguments() []string {
	if len(c.makeArgs) == 0 {
		return []string{c.name}
	}
	return c.makeArgs
}
