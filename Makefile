# Most targets need only Go and the module proxy. Those with real Open vSwitch or a cluster need root, Debian, and Go in
# root's PATH or in /usr/local/go: sudo env "PATH=$PATH" make cluster
export PATH := $(PATH):/usr/local/go/bin

SCENARIOS ?= scenarios/
GO ?= go

# Pinned, so that a new release cannot fail an old commit.
STATICCHECK = honnef.co/go/tools/cmd/staticcheck@v0.8.2

.PHONY: bench-cluster conformance-all
.PHONY: bad-days behaviours cluster-run conformance cluster cluster-down cluster-uninstall fuzz-real site bench-real e2e e2e-core e2e-kernel crds soak fuzz museum seeds fidelity run test lint race bench build fmt

# Run the shipped scenarios in the tank: make run SCENARIOS="-v scenarios/tour/first.scenario"
run:
	@$(GO) run ./cmd/towtank run $(SCENARIOS)

# Nothing here is timed: the limit is for a test that hangs, also on a busy machine. A tank makes much garbage and keeps
# little, so its memory is cheaper than the collector's time. Left out are the tests of what make e2e runs with, and, by
# -short, what repeats the same with other seeds and combinations: .ci/run runs those, too. Some packages only wait for
# timers: one more than there are processors run at a time.
test:
	GOGC=400 $(GO) test -short -timeout 1h -p $$(($$(getconf _NPROCESSORS_ONLN) + 1)) $$($(GO) list ./... | grep -v /e2e/)

# Every scenario under twenty seeds, each twice: the verdicts and the event logs must be equal.
seeds:
	$(GO) test -count=1 -timeout 2h ./scenarios -run 'TestFiles|TestKillSweep' -seeds 20

# Scenarios drawn from 200 seeds: others after every commit, and the range is printed. FUZZ=A..B for a certain one.
FUZZ ?= $(shell n=$$(git rev-list --count HEAD); echo $$((n * 200 + 1))..$$((n * 200 + 200)))
fuzz:
	@echo "seeds $(FUZZ)"
	$(GO) run ./cmd/towtank fuzz --seeds $(FUZZ)

# Ten seeds on real Open vSwitch, with network namespaces as nodes; as root.
REAL ?= $(shell n=$$(git rev-list --count HEAD); echo $$((n * 10 + 1))..$$((n * 10 + 10)))
fuzz-real:
	@echo "seeds $(REAL)"
	$(GO) build -o bin/ ./cmd/...
	bin/towtank fuzz --backend netns --profile real --steps 60 --nodes 2 --seeds $(REAL)

# The gate of a release: 5,000 seeds of 300 steps on 3 nodes without a finding. What is found is in soak/, shrunk.
SOAK ?= 1..5000
soak:
	$(GO) run ./cmd/towtank fuzz --seeds $(SOAK) --steps 300 --nodes 3 --out soak/ --shrink --json soak.jsonl

# Bugs that others had, in our code one at a time: each must be noticed. MUSEUM="-only 45,61" for some.
museum:
	$(GO) run ./scenarios/museum $(MUSEUM)

# The custom resource definitions in the API server's own code, and what they accept against the simulator. A module of
# its own: that code brings much along.
crds:
	cd deploy/crdtest && $(GO) vet ./... && $(GO) test ./...

# The packages in which goroutines meet. One test is left out: Go's runtime (1.26) crashes now and then if the race
# detector watches its many goroutines on virtual time (testing/synctest). It runs without the detector.
race:
	$(GO) test -race ./scenarios/fuzz -run SameHash
	$(GO) test -race -skip TestNobodyIsTakenForDead ./cmd/... ./agent/shell/... ./deploy ./e2e/apiserver ./e2e/faults ./sim/kube/clients ./sim/fabric ./scenarios/spec ./datapath/...

# The models and the real thing: the switch and Open vSwitch's code on random pipelines, PIPELINES of 100 packets; the
# host and Linux on random rules, HOSTS of 60 packets (root); both from SEED on.
PIPELINES ?= 2000
SEED ?= 1000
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

# Scenarios with the kernel's part of Open vSwitch, which few machines for tests have: in a virtual machine.
e2e-kernel:
	@bash e2e/kernel.sh

# Kubernetes on this machine, with namespaces as nodes and Towtank as its CNI: NODES=2. The first run builds Kubernetes.
cluster:
	@bash e2e/cluster/cluster.sh up

cluster-down:
	@bash e2e/cluster/cluster.sh down

# Uninstalls Towtank in that cluster as docs/install.md says, and looks for what is left on the nodes.
cluster-uninstall:
	@bash e2e/cluster/uninstall.sh

# What traffic loses on bad days, such as a rebooted node, with kube-proxy and with Towtank: docs/bad-days.md.
bad-days:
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

lint:
	@out=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$out" || { echo "gofmt would change:"; echo "$$out"; exit 1; }
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	$(GO) run ./tools/determinism/cmd/determinism ./...
	@out=$$($(GO) run ./cmd/towtank fmt --check scenarios/) || { echo "towtank fmt -w would change:"; echo "$$out"; exit 1; }

bench:
	$(GO) test -run '^$$' -bench . -benchmem ./...

# In network namespaces, as root: the agent's cold start next to kube-proxy's (built from its own module); Pod starts,
# switch restarts and Egress failover next to the same without an agent.
bench-real:
	$(GO) build -o bin/ ./cmd/towtank-agent
	$(GO) build -C e2e/cluster/kubernetes -o ../../../bin/kube-proxy k8s.io/kubernetes/cmd/kube-proxy
	TOWTANK_AGENT=$(CURDIR)/bin/towtank-agent TOWTANK_KUBE_PROXY=$(CURDIR)/bin/kube-proxy $(GO) test -run '^$$' -bench ColdStart -benchtime 1x -count 3 ./agent/shell/daemon
	$(GO) test -run '^$$' -bench ServiceUpdate -benchtime 60x ./agent/shell/daemon
	$(GO) test -run '^$$' -bench PodsAtOnce -benchtime 5x ./e2e/netns
	$(GO) test -run '^$$' -bench SwitchRestart -benchtime 10x ./e2e/netns
	$(GO) test -run '^$$' -bench EgressDeath -benchtime 30x ./e2e/netns

# 180 Pods at once in a real cluster, next to kube-proxy and the CNI plugin ptp.
bench-cluster:
	@bash e2e/cluster/many-pods.sh

# The page with the simulator in it, for any file server.
site:
	$(GO) run ./web/site -o site -bugs

build:
	$(GO) build -o bin/ ./cmd/...

fmt:
	gofmt -w $$(git ls-files '*.go')
	$(GO) run ./cmd/towtank fmt -w scenarios/
