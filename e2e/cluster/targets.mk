# The Makefile at the top of the repository includes this file, so paths are relative to the top.
.PHONY: cluster cluster-down cluster-run cluster-test cluster-uninstall cluster-kubeadm bad-days bench-cluster
.PHONY: conformance conformance-all conformance-policies conformance-policy-api

##@ A real Kubernetes cluster on this machine (root)

# The first run builds Kubernetes, unless KUBERNETES names a directory with its programs.
cluster: helm ## Create the cluster, with network namespaces as nodes (NODES=2)
	@bash e2e/cluster/cluster.sh up

cluster-down: ## Delete the cluster
	@bash e2e/cluster/cluster.sh down

# Open vSwitch before 3.1.3, as in Debian 12, has the bug that one file looks for. That file is left out there.
HAS_CACHE_BUG = $(filter 3.1.0 3.1.1 3.1.2,$(shell ovs-vsctl --version))
OTHER_SCENARIOS = $(sort $(shell find $(SCENARIOS) -name '*.scenario' ! -path '*/testdata/*' \
	! -name endpoints-change-under-cached-flows.scenario))

# Agents that start again find the definition of ClusterNetworkPolicy at once.
POLICY_CRD = $$($(GO) list -m -f '{{.Dir}}' sigs.k8s.io/network-policy-api)/config/crd/experimental
cluster-run: ## Run SCENARIOS in the cluster
	@$(GO) build -o bin/ ./cmd/towtank
	@e2e/cluster/kubectl apply --server-side -f $(POLICY_CRD)/policy.networking.k8s.io_clusternetworkpolicies.yaml
	@e2e/cluster/kubectl -n kube-system rollout restart daemonset/towtank-agent
	@e2e/cluster/kubectl -n kube-system rollout status --timeout=3m daemonset/towtank-agent
	@e2e/cluster/towtank run --backend cluster --free-addresses 192.168.77.20-192.168.77.199 \
		$(if $(HAS_CACHE_BUG),$(OTHER_SCENARIOS),$(SCENARIOS))

# RUN=Upgrade needs a cluster with the last release: make cluster RELEASE=COMMIT
cluster-test: helm ## Test rollouts, suggested policies and diagnosis in the cluster, or the tests that RUN selects
	TOWTANK_CLUSTER=1 $(GO) test -count=1 -timeout 2h -v -exec "ip netns exec towtank-control" ./e2e/cluster/operator \
		-run '$(or $(RUN),Rollout|DefaultDeny|Diagnose)'

cluster-uninstall: helm ## Uninstall Towtank as documented, and check that the nodes are clean
	@bash e2e/cluster/uninstall.sh

# .ci/run installs Kubernetes' programs in the cache.
CACHE = $(or $(TOWTANK_CACHE),/var/cache/towtank)
KUBEADM = env PATH="$(KUBERNETES)$(if $(KUBERNETES),:)$$PATH:$(CACHE)/conda/bin"
cluster-kubeadm.main = $(KUBEADM) $(GO) test -count=1 -timeout 3h -v \
	-exec "'$(CURDIR)/bin/with-kubeadm' -source '$(CURDIR)' -release $(RELEASED)" ./e2e/kubeadm
cluster-kubeadm.shell = $(KUBEADM) bin/with-kubeadm -release $(RELEASED) bash
cluster-kubeadm: kernel-tools ## Test the chart on kubeadm, in virtual machines (PART=shell: only start the cluster)
	$(KUBEADM) $(MAKE) dist DIST="-platforms linux/amd64 -cache $(CACHE)/layers"
	$(GO) build -o bin/with-kubeadm ./e2e/kubeadm
	$(RUN_PART)

# These targets fail if a result is worse than in docs/reference/conformance.md.
conformance: ## Run Kubernetes' sig-network conformance tests
	@bash e2e/cluster/conformance.sh

conformance-all: ## Run all sig-network tests that can run here (some need six nodes)
	@bash e2e/cluster/conformance.sh sig-network

conformance-policies: ## Run Kubernetes' NetworkPolicy tests
	@bash e2e/cluster/conformance.sh Netpol

conformance-policy-api: ## Run network-policy-api's ClusterNetworkPolicy tests
	@bash e2e/cluster/policy-api.sh

bad-days: helm ## Measure packet loss during failures, compared with kube-proxy
	@bash e2e/cluster/bad-days.sh

bench-cluster: helm ## Start 180 Pods at once, compared with kube-proxy and the ptp plugin
	@bash e2e/cluster/many-pods.sh
