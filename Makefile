# Most targets need only Go and the module proxy. Those with real Open vSwitch or a cluster need root, Debian, and Go in
# root's PATH or in /usr/local/go: sudo env "PATH=$PATH" make cluster
export PATH := $(PATH):/usr/local/go/bin:$(CURDIR)/bin/tools

SCENARIOS ?= scenarios/
GO ?= go

# Pinned, so that a new release cannot fail an old commit.
STATICCHECK = honnef.co/go/tools/cmd/staticcheck@v0.8.2
HELM = helm.sh/helm/v4/cmd/helm@v4.3.2

# The last release. Scripts that it has are left out of lint-scripts.
RELEASED = 3c1e34c

# Modules of their own, which run others' tests of policies, the examples, and what makes the packages.
SUITES = e2e/cyclonus e2e/cluster/policyapi examples tools/dist

# Fresh seeds, for the targets that search: others each hour, and printed.
FRESH := $(shell echo $$(($$(date +%s) / 3600)))

# docs/testing.md says when to run which. Each target uses all processors, so they run one after the other.
.NOTPARALLEL:
.PHONY: run build fmt site check lint lint-scripts tidy test test-long test-ovs test-nodes test-page readme race crds
.PHONY: compat compat-source compat-programs seeds fuzz fuzz-real soak museum fidelity e2e e2e-core e2e-kernel
.PHONY: cluster cluster-down cluster-uninstall cluster-run conformance conformance-all bad-days
.PHONY: test-serve conformance-serve cyclonus cyclonus-core conformance-policies conformance-policy-api
.PHONY: test-datapath kernel-tools test-kernel bench-kernel
.PHONY: test-chart manifests dist test-dist install push helm cluster-upgrade cluster-diagnose
.PHONY: behaviours bench bench-real bench-cluster

# Run the shipped scenarios in the tank: make run SCENARIOS="-v scenarios/tour/first.scenario"
run:
	@$(GO) run ./cmd/towtank run $(SCENARIOS)

# towtank and kubectl-towtank, into BINDIR.
BINDIR ?= $(if $(filter 0,$(shell id -u)),/usr/local/bin,$(HOME)/.local/bin)
install:
	GOBIN="$(abspath $(BINDIR))" $(GO) install ./cmd/towtank
	ln -sf towtank "$(BINDIR)/kubectl-towtank"
	@case ":$$PATH:" in *":$(abspath $(BINDIR)):"*) ;; *) echo "Add $(abspath $(BINDIR)) to your PATH.";; esac

# Archives, Debian packages, images, the chart and the manifests, into dist/. The images need mmdebstrap.
# Less of it: DIST="-parts cli -platforms linux/amd64".
DIST_TOOL = $(GO) build -C tools/dist -o ../../bin/tools/ . && bin/tools/dist
dist: helm
	rm -rf dist
	$(DIST_TOOL) $(DIST)

# The images and the chart of dist/, into a registry: make push REGISTRY=registry.example/network
push: helm
	$(DIST_TOOL) -push "$(or $(REGISTRY),$(error REGISTRY is not set: make push REGISTRY=registry.example/network))"

# The command line from its archive, outside the checkout. DIST_TESTS=. also has the .deb, a clone, images and push.
DIST_TESTS ?= Archive|Refuses
test-dist: helm
	$(GO) test -C tools/dist -count=1 -timeout 1h -run '$(DIST_TESTS)' .

helm:
	@command -v helm >/dev/null || GOBIN=$(CURDIR)/bin/tools $(GO) install $(HELM)

# The inner loop, without root. It stops at the first failure.
check: lint tidy compat-source test test-datapath fuzz

tidy:
	$(GO) mod tidy -diff
	for m in deploy/crdtest $(SUITES); do $(GO) -C $$m mod tidy -diff || exit; done

# Nothing here is timed: the limit is for a test that hangs, also on a busy machine. A tank makes much garbage and keeps
# little, so its memory is cheaper than the collector's time. Left out are test-nodes and, by -short, test-long. Some
# packages only wait for timers: one more than there are processors run at a time. The tag halves the time
# that it takes to link the command line's tests.
test:
	GOGC=400 $(GO) test -short -timeout 1h -tags kustomize_disable_go_plugin_support \
		-p $$(($$(getconf _NPROCESSORS_ONLN) + 1)) \
		$$($(GO) list ./... | grep -v /e2e/ | grep -vxF "$$($(GO) list $(ON_NODES))")

# Every scenario on the model of the kernel's datapath. make test runs most on that of the userspace one.
test-datapath:
	GOGC=400 $(GO) run ./cmd/towtank run --datapath kernel scenarios/

# What repeats tests with other seeds and combinations: every scenario under each of its options, and an agent killed at
# each of its effects.
test-long:
	$(GO) test -timeout 2h ./agent/shell ./sim ./scenarios/fuzz ./scenarios/suites/...
	$(GO) test -count=1 -timeout 2h ./scenarios -run 'TestFiles|TestKillSweep' -all-options -seeds 2

# Scenarios with Open vSwitch's code in the switches. OVS_SCENARIOS=scenarios/ for all.
OVS_SCENARIOS ?= $(shell grep ^scenarios e2e/core.txt) scenarios/egress/E-029-bandwidth.scenario \
	$(patsubst %,scenarios/services/%.scenario,S-060-affinity-and-policies S-073-direct-server-return SV-17-hairpin \
	bug-061-udp-endpoint-removed fragments)
test-ovs:
	$(GO) run ./cmd/towtank run --backend ovsdummy $(OVS_SCENARIOS)

# The tests of the drivers and programs that run on nodes, and all that need root, Open vSwitch or tshark. Those that
# compare the models with reality are make fidelity.
ON_NODES = ./datapath/linux ./datapath/ovs ./agent/shell/daemon ./cmd/towtank-agent ./cmd/towtank-cni \
	./cmd/towtank-controller ./cmd/internal/agentcmd
test-nodes: build
	TOWTANK_PROGRAMS=$(CURDIR)/bin $(GO) test -timeout 1h -skip 'OpenVSwitch|Linux' ./e2e/...
	$(GO) test -timeout 1h $(ON_NODES) ./scenarios/capture ./cmd/towtank/cli

# The page, in Chromium.
test-page:
	TOWTANK_CHROMIUM=1 $(GO) test -timeout 1h ./web/...

# towtank serve and examples/, without root. They need etcd, kube-apiserver, kube-controller-manager, kubectl and helm
# in the PATH.
test-serve:
	$(GO) build -o bin/ ./cmd/towtank
	TOWTANK_SERVE=$(CURDIR)/bin $(GO) test -count=1 -timeout 1h ./e2e/serve
	TEST_ASSET_ETCD=$$(command -v etcd) TEST_ASSET_KUBE_APISERVER=$$(command -v kube-apiserver) \
		$(GO) test -C examples -count=1 -timeout 1h ./...

# The chart, with helm and promtool. The manifests in deploy/ are made of it.
test-chart:
	TOWTANK_CHART=1 $(GO) test -count=1 ./deploy -run Chart

manifests:
	TOWTANK_CHART=1 $(GO) test -count=1 ./deploy -run ChartMakes -update
	$(GO) test -count=1 ./deploy -run AllIs -update

# Upstream's tests of both kinds of policies against towtank serve, likewise. Kubernetes' take long to compile, once.
conformance-serve:
	$(GO) build -o bin/ ./cmd/towtank
	CGO_ENABLED=0 $(GO) test -C e2e/cluster/kubernetes -c -vet=off -trimpath -ldflags='-s -w' -o bin/ ./conformance
	CGO_ENABLED=0 $(GO) build -C e2e/cluster/kubernetes -trimpath -o ../../../bin/ github.com/onsi/ginkgo/v2/ginkgo
	$(GO) test -C e2e/cluster/policyapi -c -vet=off -o ../../../bin/policyapi.test
	bin/towtank serve --nodes 3 -- bash e2e/serve/conformance.sh

# The README's commands, as they stand there.
readme:
	TOWTANK_README=1 $(GO) test -count=1 -timeout 1h -v -run Readme ./docs

# The promises of docs/compatibility.md, against the released commits. The last part needs root.
compat:
	$(GO) run ./internal/compat source programs nodes

compat-source:
	$(GO) run ./internal/compat source

compat-programs:
	$(GO) run ./internal/compat programs

# Every scenario under twenty seeds, each twice: the verdicts and the event logs must be equal.
seeds:
	$(GO) test -count=1 -timeout 2h ./scenarios -run 'TestFiles|TestKillSweep' -seeds 20

# Scenarios drawn from fixed seeds. FUZZ=A..B for others.
FUZZ ?= 1..100
fuzz:
	$(GO) run ./cmd/towtank fuzz --seeds $(FUZZ)

# Ten fresh seeds on real Open vSwitch, with network namespaces as nodes; as root.
REAL ?= $(FRESH)0..$(FRESH)9
fuzz-real: build
	bin/towtank fuzz --backend netns --profile real --steps 60 --nodes 2 --seeds $(REAL)

# The gate of a release: 5,000 fresh seeds of 300 steps on 3 nodes. What is found is in soak/, shrunk.
SOAK ?= $(FRESH)0000..$(FRESH)4999
soak:
	$(GO) run ./cmd/towtank fuzz --seeds $(SOAK) --steps 300 --nodes 3 --out soak/ --shrink --json soak.jsonl

# Bugs that others had, in our code one at a time: each must be noticed. MUSEUM="-only 45,61" for some.
museum:
	$(GO) run ./scenarios/museum $(MUSEUM)

# The custom resource definitions in the API server's own code, and what they accept against the simulator. A module of
# its own: that code brings much along.
crds:
	cd deploy/crdtest && $(GO) vet ./... && $(GO) test ./...

# Cyclonus' 230 generated cases of NetworkPolicy against the tank, and the 112 that it runs by default.
# Other clusters: CYCLONUS="-ipv6 -datapath system".
cyclonus:
	GOGC=400 $(GO) test -C e2e/cyclonus -count=1 -timeout 1h . -all $(CYCLONUS)

cyclonus-core:
	GOGC=400 $(GO) test -C e2e/cyclonus -count=1 -timeout 1h . $(CYCLONUS)

# The packages in which goroutines meet. The tests of the gossip on virtual time are left out: Go's runtime (1.26)
# crashes now and then if the race detector watches their many goroutines (testing/synctest).
race:
	$(GO) test -race ./scenarios/fuzz -run SameHash
	$(GO) test -race -skip ^TestGossip ./cmd/... ./agent/shell/... ./deploy \
		./e2e/apiserver ./e2e/faults ./sim/kube/clients ./sim/fabric ./scenarios/spec ./datapath/...

# The models and the real thing: the switch and Open vSwitch's code on random pipelines, PIPELINES of 100 packets; the
# host and conntrack against Linux, HOSTS of 60 packets and 10 connections (root); all from SEED on, a fresh one by default.
PIPELINES ?= 2000
SEED ?= $(FRESH)0000
HOSTS ?= 500
fidelity:
	TOWTANK_OVS=1 TOWTANK_PIPELINES=$(PIPELINES) TOWTANK_SEED=$(SEED) $(GO) test -count=1 -timeout 4h -run OpenVSwitch ./e2e/fidelity
	TOWTANK_ROOT=1 TOWTANK_HOSTS=$(HOSTS) TOWTANK_SEED=$(SEED) $(GO) test -count=1 -timeout 4h -run Linux ./e2e/fidelity

# All scenarios and suites on real Open vSwitch, with network namespaces as nodes: sudo make e2e. e2e-core is shorter.
e2e:
	@bash e2e/run.sh all

# The table docs/behaviours.md: scenarios run on each backend, and those that pass are written there. As root.
behaviours:
	$(GO) build -o bin/ ./cmd/...
	-for b in sim ovsdummy netns; do bin/towtank run --backend $$b --jobs $$((2 * $$(nproc))) --junit bin/$$b.xml $(SCENARIOS); done
	$(GO) test ./docs -update -results $(CURDIR)/bin

e2e-core:
	@bash e2e/run.sh core

# Scenarios on the kernel's datapath, in virtual machines: the files of LIST, or SCENARIOS. Other flags of towtank run
# go in KERNEL: make e2e-kernel LIST=e2e/kernel.txt KERNEL="--linux 5.10 --jobs 1"
LIST ?= e2e/core.txt
e2e-kernel: build kernel-tools
	bin/towtank run --backend kernel $(KERNEL) \
		$(if $(filter file,$(origin SCENARIOS)),$(shell grep ^scenarios $(LIST)),$(SCENARIOS))

# Three files on the kernel's datapath, in one guest: restarts of the switch, and direct server return.
test-kernel:
	$(MAKE) e2e-kernel KERNEL="--jobs 1" SCENARIOS="$(patsubst %,scenarios/%.scenario,\
		restart/kernel-forwards-while-vswitchd-restarts restart/switch-waits-for-flows services/dsr-close)"

# A Service on the kernel's datapath, next to veth pairs with one DNAT rule.
bench-kernel: build kernel-tools
	$(GO) build -o bin/ ./internal/guest/exec
	TOWTANK_PROGRAMS=$(CURDIR)/bin $(BENCH) Datapath -benchtime 3x -exec $(CURDIR)/bin/exec ./e2e/netns

kernel-tools:
	@for p in qemu-system-x86_64 mmdebstrap depmod xz; do PATH=$$PATH:/usr/sbin:/sbin command -v $$p >/dev/null || \
		{ apt-get update -q && apt-get install -yq --no-install-recommends qemu-system-x86 mmdebstrap kmod xz-utils; \
		exit; }; done

# Kubernetes on this machine, with namespaces as nodes and Towtank as its CNI: NODES=2. The first run builds Kubernetes,
# unless KUBERNETES names a directory with its programs.
cluster: helm
	@bash e2e/cluster/cluster.sh up

cluster-down:
	@bash e2e/cluster/cluster.sh down

# Makes that cluster with the manifests of the last release, and has the chart take it over under traffic.
OPERATOR = TOWTANK_CLUSTER=1 $(GO) test -count=1 -timeout 1h -v -exec "ip netns exec towtank-control" \
	./e2e/cluster/operator
cluster-upgrade: helm
	@RELEASE=$(RELEASED) bash e2e/cluster/cluster.sh up
	$(OPERATOR) -run Upgrade

# Breaks things in that cluster, which towtank trace and a bundle have to name.
cluster-diagnose:
	$(OPERATOR) -run Diagnose

# Uninstalls Towtank in that cluster as docs/install.md says, and looks for what is left on the nodes.
cluster-uninstall: helm
	@bash e2e/cluster/uninstall.sh

# What traffic loses on bad days, such as a rebooted node, with kube-proxy and with Towtank: docs/bad-days.md.
bad-days: helm
	@bash e2e/cluster/bad-days.sh

# Scenarios in that cluster: make cluster-run SCENARIOS=scenarios/egress/
cluster-run:
	@$(GO) build -o bin/ ./cmd/towtank
	@e2e/cluster/towtank run --backend cluster --free-addresses 192.168.77.20-192.168.77.199 $(SCENARIOS)

# Kubernetes' sig-network conformance tests in that cluster; docs/conformance.md has the results, and may not get worse.
conformance:
	@bash e2e/cluster/conformance.sh

# All of sig-network that can run here. Some specs need six nodes.
conformance-all:
	@bash e2e/cluster/conformance.sh sig-network

# Kubernetes' specs of NetworkPolicy, and network-policy-api's tests of ClusterNetworkPolicy.
conformance-policies:
	@bash e2e/cluster/conformance.sh Netpol

conformance-policy-api:
	@bash e2e/cluster/policy-api.sh

lint:
	@out=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$out" || { echo "gofmt would change:"; echo "$$out"; exit 1; }
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	for m in $(SUITES); do (cd $$m && $(GO) vet ./... && $(GO) run $(STATICCHECK) ./...) || exit; done
	$(GO) run ./tools/determinism/cmd/determinism ./...
	@out=$$($(GO) run ./cmd/towtank fmt --check scenarios/) || { echo "towtank fmt -w would change:"; echo "$$out"; exit 1; }

# Scripts that are newer than the release. It needs shellcheck and npm.
new = $(shell git ls-files --cached --others --exclude-standard $(1) \
	| grep -vxF "$$(git ls-tree -r --name-only $(RELEASED))")
lint-scripts:
	shellcheck .ci/run $(call new,'*.sh')
	cd .ci/eslint && npm ci --no-audit --no-fund --silent
	.ci/eslint/node_modules/.bin/eslint --max-warnings 0 -c .ci/eslint/eslint.config.mjs $(call new,'*.js' '*.mjs')

bench:
	$(GO) test -run '^$$' -bench . -benchmem ./...

# In network namespaces, as root: the agent's cold start next to kube-proxy's (built from its own module); Pod starts,
# switch restarts and Egress failover next to a floor. It fails if a ratio is a quarter worse than in the docs.
BENCH = $(GO) test -run '^$$' -timeout 1h -bench
bench-real: build
	$(GO) build -C e2e/cluster/kubernetes -o ../../../bin/kube-proxy k8s.io/kubernetes/cmd/kube-proxy
	export TOWTANK_AGENT=$(CURDIR)/bin/towtank-agent TOWTANK_KUBE_PROXY=$(CURDIR)/bin/kube-proxy; { \
	$(BENCH) ColdStart -benchtime 1x -count 3 ./agent/shell/daemon; \
	$(BENCH) ServiceUpdate -benchtime 60x ./agent/shell/daemon; \
	$(BENCH) PolicyChange -benchtime 200x ./agent/shell/daemon; \
	$(BENCH) PolicyColdStart -benchtime 1x ./agent/shell/daemon; \
	$(BENCH) PodsAtOnce -benchtime 5x ./e2e/netns; \
	$(BENCH) SwitchRestart -benchtime 10x ./e2e/netns; \
	$(BENCH) EgressDeath -benchtime 30x ./e2e/netns; } | tee bin/bench-real.txt
	$(GO) run ./internal/benchcheck docs/benchmarks.md bin/bench-real.txt

# 180 Pods at once in a real cluster, next to kube-proxy and the CNI plugin ptp.
bench-cluster: helm
	@bash e2e/cluster/many-pods.sh

# The page with the simulator in it, for any file server.
site:
	$(GO) run ./web/site -o site -bugs

build:
	$(GO) build -o bin/ ./cmd/...

fmt:
	gofmt -w $$(git ls-files '*.go')
	$(GO) run ./cmd/towtank fmt -w scenarios/
