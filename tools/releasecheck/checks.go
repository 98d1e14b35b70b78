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

// with returns a copy of c that runs make with the given arguments.
func (c check) with(makeArgs ...string) check {
	c.makeArgs = makeArgs
	return c
}

// inCluster returns a check that creates a test cluster, and then runs the given make targets against that cluster.
func inCluster(name string, makeArgs ...string) check {
	return check{name: name, cluster: true}.with(append([]string{"cluster"}, makeArgs...)...)
}

// servePrograms are the programs that towtank serve and its tests run.
var servePrograms = []string{"etcd", "kube-apiserver", "kubectl"}

// checks are the long tests in docs/development/testing.md. The checks with the fewest prerequisites come first.
var checks = []check{
	{name: "check", lane: background},
	{name: "readme", lane: background},
	{name: "race", needs: []string{"gcc"}},
	check{name: "test-long", lane: background}.with("test-long", "SEEDS=20"),
	{name: "cyclonus", lane: background},
	{name: "kube-proxy", lane: background},
	check{name: "kube-proxy-soak", lane: background}.with("kube-proxy", "PART=soak"),
	{name: "soak", lane: background},
	{name: "museum", lane: background},
	check{name: "museum-suites", lane: background}.with("museum", "MUSEUM=-suites"),
	{name: "bench", lane: alone},

	check{name: "e2e"}.with("e2e", "LONG=1"),
	check{name: "e2e-jitter"}.with("e2e", "JITTER=1000", "KEEP_LOGS=1", "JUNIT=bin/e2e-jitter.xml"),
	check{name: "test-ovs"}.with("test-ovs", "OVS_SCENARIOS=scenarios/"),
	check{name: "suites-ovsdummy"}.with("suites", "BACKEND=ovsdummy"),
	{name: "fidelity"},
	check{name: "fuzz-real"}.with("fuzz", "PART=real"),
	{name: "compat"},
	check{name: "test-nodes", needs: []string{"dig", "coredns"}}.with("test-nodes", "COREDNS=coredns"),
	check{name: "kube-proxy-real", needs: servePrograms}.with("kube-proxy", "PART=real"),
	check{name: "serve-page", needs: append(servePrograms, "helm", "chromium")}.with("test-serve", "PART=page"),
	check{name: "serve-conformance", needs: servePrograms}.with("test-serve", "PART=conformance"),
	check{name: "test-dist"}.with("test-dist", "DIST_TESTS=."),
	{name: "bench-real", lane: alone},

	// suites-kernel comes first, because it uses only one processor and takes longer than the next three together.
	check{name: "suites-kernel", lane: background}.with("suites", "BACKEND=kernel"),
	check{name: "e2e-kernel", lane: background}.with("e2e-kernel", "LIST=e2e/kernel.txt"),
	{name: "test-guest", lane: background},
	{name: "bench-kernel", lane: background},
	{name: "cluster-kubeadm", needs: []string{"etcd", "kube-apiserver", "kubeadm", "kubelet"}},
	{name: "test-kind", needs: []string{"kube-apiserver", "kubeadm", "kubelet", "coredns"}},

	inCluster("cluster-upgrade", "RELEASE=$(RELEASED)", "cluster-test", "RUN=Upgrade", "conformance",
		"cluster-uninstall"),
	inCluster("cluster-run", "cluster-run"),
	inCluster("cluster-test", "cluster-test"),
	inCluster("cluster-policies", "conformance-policies", "conformance-policy-api"),
	{name: "bad-days", cluster: true},
}

func (c check) arguments() []string {
	if len(c.makeArgs) == 0 {
		return []string{c.name}
	}
	return c.makeArgs
}
