# make help lists the targets.
#
# Most targets need only Go and the module proxy. Those with real Open vSwitch or a cluster need root, Debian, and Go in
# root's PATH or in /usr/local/go: sudo env "PATH=$PATH" make cluster
export PATH := $(PATH):/usr/local/go/bin:$(CURDIR)/bin/tools

SCENARIOS ?= scenarios/
GO ?= go

# Compilers and simulations keep little memory, so they save time by collecting garbage less often. The tag leaves out
# kustomize's Go plugins, which Towtank never loads, and halves the time to link.
QUICK_GO = GOGC=400 $(GO)
TAGS = -tags kustomize_disable_go_plugin_support

# Pinned, so that a new release cannot fail an old commit.
STATICCHECK = honnef.co/go/tools/cmd/staticcheck@v0.8.2
DEADCODE = golang.org/x/tools/cmd/deadcode@v0.54.0
HELM = helm.sh/helm/v4/cmd/helm@v4.3.3

# The last release. The upgrade tests start from it, and test-changed runs the scenarios that differ from it.
RELEASED = ce98227a

# The scripts of this commit are older than lint-scripts, and are left out of it.
LINT_BASELINE = 3c1e34c

# Separate Go modules: upstream's policy tests, kube-proxy, the examples, the packaging tool, and make kind.
SUITES = e2e/cyclonus e2e/kubeproxy e2e/cluster/policyapi examples tools/dist tools/kind

# Targets that search for bugs start from this number, which changes every hour. They print their seeds.
FRESH := $(shell echo $$(($$(date +%s) / 3600)))

# Each target uses all processors, so targets run one after the other.
.NOTPARALLEL:
.PHONY: run build install site kind kind-down help test test-all test-fresh check fmt lint lint-scripts
.PHONY: test-variants test-long fuzz soak museum kube-proxy cyclonus race readme test-page test-serve test-chart compat
.PHONY: test-ovs test-nodes e2e test-changed e2e-kernel test-guest fidelity behaviours kernel-tools
.PHONY: bench bench-real bench-kernel bench-paths release-check dist push test-dist test-kind manifests helm

# CORE=1 selects the short form of e2e, race and cyclonus.
IS_CORE = $(filter-out 0,$(CORE))

# A target with parts runs the recipe in the variable TARGET.PART, or TARGET.main without PART.
RUN_PART = $(or $($@.$(or $(PART),main)),$(error make $@ has no part $(PART)))

##@ Build and run

# Other files or flags: make run SCENARIOS="-v scenarios/tour/first.scenario"
run: ## Run the scenarios in the simulator (the default target)
	@$(QUICK_GO) run $(TAGS) ./cmd/towtank run $(SCENARIOS)

build: ## Build all programs into bin/
	$(QUICK_GO) build $(TAGS) -o bin/ ./cmd/...

BINDIR ?= $(if $(filter 0,$(shell id -u)),/usr/local/bin,$(HOME)/.local/bin)
install: ## Install towtank and kubectl-towtank into BINDIR
	GOBIN="$(abspath $(BINDIR))" $(QUICK_GO) install $(TAGS) ./cmd/towtank
	ln -sf towtank "$(BINDIR)/kubectl-towtank"
	@case ":$$PATH:" in *":$(abspath $(BINDIR)):"*) ;; *) echo "Add $(abspath $(BINDIR)) to your PATH.";; esac

site: ## Write the web page and the simulator to site/, for any file server
	$(GO) run ./internal/view/site -o site -bugs

# docs/plugin/kind.md describes KIND_IMAGE and KIND_DATAPATH. The first step fails at once if Docker is missing.
KIND = $(GO) run -C tools/kind . -root "$(CURDIR)" -node-image "$(KIND_IMAGE)" -datapath "$(KIND_DATAPATH)"
kind: ## Start a three-node cluster with Towtank in Docker, or update it
	@$(KIND) preflight
	@$(MAKE) --no-print-directory helm
	$(QUICK_GO) build $(TAGS) -o bin/ ./cmd/towtank
	@$(KIND) up

kind-down: ## Delete that cluster and its images
	@$(KIND) down

# "##@" starts a group of targets, and "##" describes a target. The help begins with the targets in COMMON.
COMMON = install build run kind test suites fmt check fuzz test-ovs e2e
help: ## List the targets
	@awk -F ':.*## ' -v common='$(COMMON)' '/^##@ / { all = all sprintf("\n%s:\n", substr($$0, 5)) } \
		/^[a-z0-9-]+:.*## / { line[$$1] = sprintf("  %-24s%s\n", $$1, $$2); all = all line[$$1] } \
		END { print "Start with these:"; n = split(common, names, " "); \
			for (i = 1; i <= n; i++) printf "%s", line[names[i]]; \
			printf "\nAll targets follow, by topic.\n%s", all }' $(MAKEFILE_LIST)
	@printf '\ndocs/development/testing.md says when to run which test.\n'

##@ Test every change

# The timeout only catches tests that hang. Some packages only wait for timers, so one more package than there are
# processors runs at a time. make lint runs vet. test-nodes runs the packages that these leave out.
UNIT_TESTS = -vet=off -timeout 1h -p $$(($$(getconf _NPROCESSORS_ONLN) + 1)) \
	$$($(GO) list ./... | grep -v ^towtank/e2e/ | grep -vxF "$$($(GO) list $(ON_NODES))")
test: ## Run the unit tests and the scenarios, except the slow ones
	$(QUICK_GO) test $(TAGS) -short $(UNIT_TESTS)

test-all: ## Run them with the slow ones
	$(QUICK_GO) test $(TAGS) $(UNIT_TESTS)

test-fresh: ## Run make run, make test and go test ./... as a new user does: without root or settings (Debian)
	$(GO) run ./tools/fresh -installed 'go test ./...' 'make run' 'make test'

check: lint test-all test-variants fuzz ## Run the linters, all tests, 100 seeds and the API check
	$(MAKE) compat PARTS=source

fmt: ## Format Go code and scenarios
	gofmt -w $$(git ls-files '*.go')
	$(GO) run $(TAGS) ./cmd/towtank fmt -w scenarios/

# staticcheck analyzes every dependency too, which is faster with fewer garbage collections.
RUN_STATICCHECK = GOGC=400 GOMEMLIMIT=4GiB $(GO) run $(STATICCHECK) ./...
lint: ## Run gofmt, the style rules, go mod tidy, vet, staticcheck, deadcode and the determinism analyzer
	@out=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$out" || { echo "gofmt would change:"; echo "$$out"; exit 1; }
	@$(GO) run ./tools/style -- $$(git ls-files '*.go' ':!*/testdata/*')
	for m in . deploy/crdtest $(SUITES); do $(GO) -C $$m mod tidy -diff || exit; done
	$(GO) vet ./...
	$(GO) vet -tags towtank_real,towtank_no_kustomize ./e2e/suites/harness ./tank ./deploy
	$(RUN_STATICCHECK)
	for m in $(SUITES); do (cd $$m && $(GO) vet ./... && $(RUN_STATICCHECK)) || exit; done
	@out=$$(GOGC=400 GOMEMLIMIT=4GiB $(GO) run $(DEADCODE) -test ./...) && test -z "$$out" || { echo "$$out"; exit 1; }
	$(GO) run ./tools/determinism/cmd/determinism ./...
	@out=$$($(GO) run $(TAGS) ./cmd/towtank fmt --check scenarios/) || \
		{ echo "towtank fmt -w would change:"; echo "$$out"; exit 1; }

new = $(shell git ls-files --cached --others --exclude-standard $(1) \
	| grep -vxF "$$(git ls-tree -r --name-only $(LINT_BASELINE))")
lint-scripts: ## Run shellcheck and eslint on scripts newer than LINT_BASELINE (needs Node.js 26)
	shellcheck .ci/run $(call new,'*.sh')
	cd .ci/eslint && npm ci --no-audit --no-fund --silent
	.ci/eslint/node_modules/.bin/eslint --max-warnings 0 -c .ci/eslint/eslint.config.mjs \
		$(call new,'*.js' '*.mjs' ':!internal/view/page/third_party')

##@ More tests in the simulator

test-variants: ## Run the scenarios and specs on the userspace datapath, and the replays on nine other kinds of clusters
	$(QUICK_GO) run $(TAGS) ./cmd/towtank run --datapath userspace scenarios/
	$(QUICK_GO) test $(TAGS) -vet=off -timeout 1h $(SUITE_PACKAGES) -ginkgo.label-filter 'userspace || other-cluster'

# Each scenario runs twice with each of SEEDS seeds, and the event logs are compared. deploy/crdtest is a separate
# module because the API server has many dependencies.
SEEDS ?= 2
test-long: ## Run scenarios under all their options, kill agents at every write, try every fault, and search deeply
	$(QUICK_GO) test -timeout 2h ./scenarios/fuzz -long
	$(GO) test -timeout 2h ./agent/addresses/ownership -run TestSearch -deep
	$(GO) test -count=1 -timeout 1h ./internal/try/reach -run TestPlantedBugs -mutants
	$(GO) test -C deploy/crdtest ./...
	$(MAKE) suites LABELS=every-fault
	$(QUICK_GO) test -count=1 -timeout 6h ./scenarios -run 'TestFiles|TestKillSweep' -all-options -seeds $(SEEDS)

# UPDATE=1 records how often the seeds need each exemption of the invariants.
FUZZ ?= 1..100
define fuzz.main
@mkdir -p bin
$(GO) run $(TAGS) ./cmd/towtank fuzz --seeds $(FUZZ) --json bin/fuzz.jsonl
$(GO) run ./tools/exemptions $(if $(UPDATE),-update) scenarios/fuzz/testdata/exemptions.json bin/fuzz.jsonl
endef
REAL ?= $(FRESH)0..$(FRESH)9
define fuzz.real
$(MAKE) build
bin/towtank fuzz --backend netns --profile real --steps 60 --nodes 2 --seeds $(REAL)
endef
fuzz: ## Run generated scenarios (FUZZ=A..B selects the seeds; PART=real runs ten fresh ones on netns, as root)
	$(RUN_PART)

SOAK ?= $(FRESH)0000..$(FRESH)2999
soak: ## Run 3,000 fresh seeds, save shrunk failures in soak/, and list what they did not test
	$(GO) run ./scenarios/fuzz/soak -- --seeds $(SOAK) --steps 300 --nodes 3 --out soak/ --shrink \
		--tally --json soak.jsonl

# For some of them only: MUSEUM="-only 45,61..99". MUSEUM=-suites checks that assertions of the specs catch some.
museum: ## Plant known bugs one at a time, and check that tests catch them
	$(GO) run ./scenarios/museum $(MUSEUM)

# The part real needs root, etcd and Kubernetes' programs. BESIDE=A..B selects the seeds of the part soak.
BESIDE ?= $(FRESH)0000..$(FRESH)0499
kube-proxy.main = $(GO) test -C e2e/kubeproxy -count=1 -timeout 1h .
kube-proxy.soak = $(GO) run -C e2e/kubeproxy . -seeds $(BESIDE) -out "$(CURDIR)/soak"
define kube-proxy.real
$(BUILD_KUBE_PROXY)
TOWTANK_KUBE_PROXY="$(KUBE_PROXY)" $(GO) test -C e2e/kubeproxy -count=1 -timeout 1h -run TestRealKubeProxy .
endef
kube-proxy: ## Run scenarios with kube-proxy's own code (PART=soak: 500 fresh seeds; PART=real: the real program)
	$(RUN_PART)

# For another kind of cluster: CYCLONUS="-ipv6 -datapath system"
cyclonus: ## Run all 230 NetworkPolicy cases of Cyclonus (CORE=1: its 112 default cases)
	GOGC=400 $(GO) test -C e2e/cyclonus -count=1 -timeout 1h . $(if $(IS_CORE),, -all ) $(CYCLONUS)

race: ## Run the race detector on packages that use goroutines (CORE=1: on the agent's shell and the drivers)
ifneq ($(IS_CORE),)
	CGO_ENABLED=1 $(GO) test -race -short ./agent/shell ./datapath/jsonrpc ./datapath/linux \
		./datapath/ovs ./datapath/ovsdb/database ./datapath/stream
else
	CGO_ENABLED=1 $(GO) test -race -timeout 1h ./scenarios/fuzz -run SameHash -long
	CGO_ENABLED=1 $(GO) test -race -timeout 1h -tags towtank_real ./cmd/... ./agent/shell/... ./deploy \
		./e2e/apiserver ./e2e/faults ./internal/serve/join ./sim/kube/clients ./sim/fabric ./scenarios/spec ./datapath/...
endif

##@ Test tools, docs and compatibility

readme: ## Run the commands of the README and the tutorial
	TOWTANK_README=1 $(GO) test -count=1 -timeout 1h -v -run Readme ./docs

test-page: ## Test the web page (needs Chromium)
	TOWTANK_CHROMIUM=1 $(GO) test -timeout 1h ./internal/view/...

# The PATH must have etcd, kube-apiserver, kube-controller-manager, kubectl and helm. The part page also needs Chromium.
# The first run of the part conformance takes long, because it compiles Kubernetes' tests.
define test-serve.main
TOWTANK_SERVE="$(CURDIR)/bin" $(GO) test -count=1 -timeout 1h ./e2e/serve
TEST_ASSET_ETCD=$$(command -v etcd) TEST_ASSET_KUBE_APISERVER=$$(command -v kube-apiserver) \
	$(GO) test -C examples -count=1 -timeout 1h ./...
endef
test-serve.page = TOWTANK_CHROMIUM=1 TOWTANK_SERVE="$(CURDIR)/bin" $(GO) test -count=1 -run TestPage ./e2e/serve
define test-serve.conformance
CGO_ENABLED=0 $(GO) test -C e2e/cluster/kubernetes -c -vet=off -trimpath -ldflags='-s -w' -o bin/ ./conformance
CGO_ENABLED=0 $(GO) build -C e2e/cluster/kubernetes -trimpath -o ../../../bin/ github.com/onsi/ginkgo/v2/ginkgo
$(GO) test -C e2e/cluster/policyapi -c -vet=off -o ../../../bin/policyapi.test
bin/towtank serve --nodes 3 -- bash e2e/serve/conformance.sh
endef
test-serve: ## Test towtank serve and examples/ (PART=page: the web page; PART=conformance: upstream's policy tests)
	$(GO) build $(TAGS) -o bin/ ./cmd/towtank
	$(RUN_PART)

test-chart: ## Test the Helm chart, and try with charts (needs Helm and promtool)
	TOWTANK_CHART=1 $(GO) test -count=1 ./deploy -run 'Chart|UninstallManifest'
	TOWTANK_CHART=1 $(GO) test $(TAGS) -count=1 ./cmd/towtank/cli -run 'Helm|ToolsAgree'

# docs/compatibility.md describes the parts, and the promises that they check.
PARTS ?= source programs nodes
compat: ## Check PARTS against the last release: source, programs, and nodes (root)
	$(GO) run ./tools/compat $(PARTS)

##@ Test on real Open vSwitch and Linux (most need root)

# For all scenarios: OVS_SCENARIOS=scenarios/
OVS_SCENARIOS ?= $(shell grep ^scenarios e2e/core.txt) scenarios/egress/E-029-bandwidth.scenario \
	$(patsubst %,scenarios/services/%.scenario,S-060-affinity-and-policies S-073-direct-server-return SV-17-hairpin \
	bug-061-udp-endpoint-removed fragments)
test-ovs: ## Run selected scenarios with real Open vSwitch in the simulator
	$(GO) run $(TAGS) ./cmd/towtank run --backend ovsdummy $(OVS_SCENARIOS)

# This includes all tests that need root, Open vSwitch or tshark, except those of make fidelity. It also has those of
# the controller, whose leader election takes over a minute to compile. With COREDNS=PROGRAM and dig, it also tests
# domainNames with real resolvers.
ON_NODES = ./datapath/linux ./datapath/ovs ./agent/shell/daemon ./cmd/towtank-agent ./cmd/towtank-cni \
	./cmd/towtank-controller ./cmd/internal/agentcmd ./agent/shell/controller
test-nodes: build ## Test the drivers and node programs
	TOWTANK_PROGRAMS="$(CURDIR)/bin" TOWTANK_COREDNS=$(COREDNS) $(GO) test -timeout 1h -skip 'OpenVSwitch|Linux' ./e2e/...
	$(GO) test -timeout 1h $(ON_NODES) ./scenarios/report/capture
	$(GO) test $(TAGS) -timeout 1h -run 'TestDiff|TestPingsHaveOneID' ./cmd/towtank/cli ./agent/shell
	$(GO) test -tags towtank_real -timeout 1h -run 'TestOVSScript|Rights' ./deploy

# LONG=1 also runs the files that sleep for over a minute. JOBS limits the number of tests that run at once.
# RUN=REGEX selects tests by name. KEEP_LOGS=1 keeps the logs of earlier runs in bin/e2e-logs.
# CORE=1 runs only the specs with the label core, and the scenarios in e2e/core.txt.
# JITTER=N runs the tests that disrupt something N times, with varied timing and with the seeds from SEED.
# Tests that need the kernel datapath run if this machine has the openvswitch module.
E2E_FLAGS = $(if $(filter-out 0,$(LONG)),-long) $(if $(JOBS),-jobs $(JOBS)) \
	$(if $(filter-out 0,$(KEEP_LOGS)),-keep-logs) $(if $(value RUN),-run '$(subst ','\'',$(value RUN))') \
	$(if $(JITTER),-jitter $(JITTER) -seed $(SEED)) $(if $(IS_CORE),-core $(shell grep ^scenarios e2e/core.txt))
e2e: ## Run the suites and all scenarios with network namespaces as nodes
	@rm -f $(or $(JUNIT),bin/e2e.xml)
	@bash e2e/run.sh -junit $(or $(JUNIT),bin/e2e.xml) $(E2E_FLAGS)

# The first file keeps the list from being empty. NEWEST=10 takes only the ten that were committed last.
SCENARIO_PATHS = 'scenarios/*.scenario' ':!*/testdata/*'
CHANGED = $(sort scenarios/tour/first.scenario $(wildcard \
	$(shell git log --format= --name-only $(RELEASED).. -- $(SCENARIO_PATHS) | head -n $(or $(NEWEST),100000)) \
	$(shell git diff --name-only HEAD -- $(SCENARIO_PATHS)) \
	$(shell git ls-files --others --exclude-standard $(SCENARIO_PATHS))))
test-changed: build ## Run the scenarios that differ from the last release: with five seeds, and on netns
	git cat-file -e $(RELEASED)
	for seed in 1 2 3 4 5; do bin/towtank run --seed $$seed $(CHANGED) || exit; done
	bin/towtank run --backend netns --max-advance 5m --jobs $$((4 * $$(nproc))) $(CHANGED)

# Guests have the Open vSwitch of the image.
OPENVSWITCH ?= 3.5
GUEST = -exec "'$(CURDIR)/bin/exec' -openvswitch $(OPENVSWITCH)"

# KUBE_PROXY may be the absolute path of a kube-proxy, which is then not compiled. If it is empty, the tests and
# benchmarks in guests run without one.
KUBE_PROXY ?= $(CURDIR)/bin/kube-proxy
BUILD_KUBE_PROXY = $(if $(filter file,$(origin KUBE_PROXY)),CGO_ENABLED=0 \
	$(GO) build -C e2e/cluster/kubernetes -o ../../../bin/kube-proxy k8s.io/kubernetes/cmd/kube-proxy)
GUEST_WITH_KUBE_PROXY = -exec "'$(CURDIR)/bin/exec' -openvswitch $(OPENVSWITCH) \
	$(if $(KUBE_PROXY),-with '$(KUBE_PROXY)')"

# It runs the files named in LIST, or SCENARIOS. KERNEL takes more flags for towtank run:
# make e2e-kernel LIST=e2e/kernel.txt KERNEL="--linux 5.10 --jobs 1"
LIST ?= e2e/core.txt
e2e-kernel: build kernel-tools ## Run scenarios on the kernel datapath, in virtual machines
	bin/towtank run --backend kernel --openvswitch $(OPENVSWITCH) $(KERNEL) \
		$(if $(filter file,$(origin SCENARIOS)),$(shell grep ^scenarios $(LIST)),$(SCENARIOS))

# For some tests only: make test-guest RUN=TestLoad KUBE_PROXY=
GUEST_TESTS = AllowedIPs|EncryptionOnTheWire|LongestDenied|TestHandover|TestLoad|TestRealKubeProxyIsRemoved/ipvs
test-guest: build kernel-tools ## Run the Go tests that need the kernel datapath, WireGuard or IPVS that way
	$(BUILD_KUBE_PROXY)
	$(GO) build -o bin/ ./e2e/guest/exec
	TOWTANK_E2E=1 TOWTANK_PROGRAMS="$(CURDIR)/bin" TOWTANK_KUBE_PROXY="$(KUBE_PROXY)" $(GO) test -count=1 -v -p 1 \
		-timeout 4h -run '$(or $(RUN),$(GUEST_TESTS))' $(GUEST_WITH_KUBE_PROXY) ./datapath/linux ./e2e/netns

# It tests PIPELINES random pipelines with 100 packets each, and HOSTS random hosts with 60 packets and 10 connections
# each. Seeds start at SEED, which is fresh by default.
PIPELINES ?= 2000
SEED ?= $(FRESH)0000
HOSTS ?= 500
fidelity: ## Compare the models with real Open vSwitch and Linux on random input
	TOWTANK_OVS=1 TOWTANK_PIPELINES=$(PIPELINES) TOWTANK_SEED=$(SEED) $(GO) test -count=1 -timeout 4h -run OpenVSwitch ./e2e/fidelity
	TOWTANK_ROOT=1 TOWTANK_HOSTS=$(HOSTS) TOWTANK_SEED=$(SEED) $(GO) test -count=1 -timeout 4h -run Linux ./e2e/fidelity
	TOWTANK_LINUX=1 $(GO) test -count=1 -run TestLikeLinux ./sim/host

behaviours: ## Run scenarios on each backend, and update docs/testdata/behaviours.md
	$(GO) build -o bin/ ./cmd/...
	-for b in sim ovsdummy netns; do bin/towtank run --backend $$b --jobs $$((2 * $$(nproc))) --junit bin/$$b.xml $(SCENARIOS); done
	$(GO) test ./docs -update -results "$(CURDIR)/bin"

kernel-tools:
	@for p in qemu-system-x86_64 mmdebstrap depmod xz; do PATH=$$PATH:/usr/sbin:/sbin command -v $$p >/dev/null || \
		{ apt-get update -q && apt-get install -yq --no-install-recommends qemu-system-x86 mmdebstrap kmod xz-utils; \
		exit; }; done

##@ Benchmarks

bench: ## Run the Go benchmarks
	$(GO) test -run '^$$' -timeout 1h -bench . -benchmem ./...

BENCH = $(GO) test -run '^$$' -timeout 1h -bench

# It fails if a ratio is 25% worse than that of the last release. For some benchmarks only: ONLY=ColdStart
bench-real: ## Compare the agent with kube-proxy, other baselines and the last release (root)
	$(BUILD_KUBE_PROXY)
	$(GO) run ./tools/benchcheck -release $(RELEASED) -kube-proxy "$(KUBE_PROXY)" -only '$(or $(ONLY),.)'

bench-kernel: bench-paths ## Run bench-paths, and the other benchmarks of the kernel datapath (root)
	TOWTANK_PROGRAMS="$(CURDIR)/bin" $(BENCH) Datapath -benchtime 3x $(GUEST) ./e2e/netns
	TOWTANK_PROGRAMS="$(CURDIR)/bin" $(BENCH) Handover -benchtime 1x $(GUEST) ./e2e/netns

# For one path, against the floor only: make bench-paths PATHS=NodePort KUBE_PROXY=
# PROFILE=1 also prints the functions in which each network spends its time.
PATHS ?= .
bench-paths: build kernel-tools ## Compare each path on the kernel datapath with a floor and with kube-proxy (root)
	$(BUILD_KUBE_PROXY)
	$(GO) build -o bin/ ./e2e/guest/exec
	TOWTANK_PROGRAMS="$(CURDIR)/bin" TOWTANK_KUBE_PROXY="$(KUBE_PROXY)" TOWTANK_PROFILE=$(PROFILE) \
		$(BENCH) 'Paths/$(PATHS)' -benchtime 3x $(GUEST_WITH_KUBE_PROXY) ./e2e/netns

##@ Release

# RELEASE_CHECK="-only soak,museum" repeats some targets, and "-fresh" forgets earlier results.
release-check: ## Run all long tests, or those that have not passed yet, and print a table (root)
	@. .ci/caches.sh && $(GO) build -o bin/tools/ ./tools/releasecheck && exec bin/tools/releasecheck $(RELEASE_CHECK)

# The images need mmdebstrap. To build less: DIST="-parts cli -platforms linux/amd64"
DIST_TOOL = $(GO) build -C tools/dist -o ../../bin/tools/ . && bin/tools/dist
dist: helm ## Write archives, Debian packages, images, chart and manifests to dist/
	rm -rf dist
	$(DIST_TOOL) $(DIST)

push: helm ## Push the images and the chart in dist/ to REGISTRY
	$(DIST_TOOL) -push "$(or $(REGISTRY),$(error REGISTRY is not set: make push REGISTRY=registry.example/network))"

# DIST_TESTS=. also tests the .deb, a clone, the images and push.
DIST_TESTS ?= Archive|Refuses|CNIPlugins
test-dist: helm ## Test the command line from its archive, outside the checkout
	$(GO) test -C tools/dist -count=1 -timeout 1h -run '$(DIST_TESTS)' .
	$(GO) test -C tools/kind .

test-kind: helm ## Test make kind and its failovers, with a Docker engine in namespaces of its own (root)
	$(KUBEADM) TOWTANK_KIND=1 $(GO) test -C tools/kind -count=1 -timeout 2h -v \
		-exec "bash '$(CURDIR)/e2e/kind/engine.sh'"

manifests: ## Regenerate the manifests in deploy/ from the chart
	TOWTANK_CHART=1 $(GO) test -count=1 ./deploy -run ChartMakes -update
	$(GO) test -count=1 ./deploy -run CombinedManifest -update

helm:
	@command -v helm >/dev/null || GOBIN="$(CURDIR)/bin/tools" $(GO) install $(HELM)

include scenarios/suites/targets.mk
include e2e/cluster/targets.mk
