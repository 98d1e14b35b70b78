# The Makefile at the top of the repository includes this file, so paths are relative to the top.
.PHONY: cluster cluster-down cluster-run cluster-upgrade cluster-diagnose cluster-uninstall conformance
.PHONY: conformance-all conformance-policies conformance-policy-api bad-days bench-cluster cluster-default-deny
.PHONY: cluster-kubeadm cluster-kubeadm-shell kubeadm-parts cluster-rollout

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

OPERATOR = TOWTANK_CLUSTER=1 $(GO) test -count=1 -timeout 1h -v -exec "ip netns exec towtank-control" \
	./e2e/cluster/operator
cluster-rollout: helm ## Check that the example charts lose connections in a rollout as the tank predicts
	$(OPERATOR) -run Rollout

cluster-upgrade: helm ## Create the cluster with the release RELEASED, then upgrade and roll back under traffic
	@RELEASE=$(RELEASED) bash e2e/cluster/cluster.sh up
	$(OPERATOR) -run Upgrade

cluster-diagnose: ## Break the cluster, and test that check, trace and bundle find the cause
	$(OPERATOR) -run Diagnose

cluster-default-deny: helm ## Observe an application, suggest and apply policies, and check what they block
	$(OPERATOR) -run DefaultDeny

cluster-uninstall: helm ## Uninstall Towtank as documented, and check that the nodes are clean
	@bash e2e/cluster/uninstall.sh

# .ci/run installs Kubernetes' programs in the cache.
CACHE = $(or $(TOWTANK_CACHE),/var/cache/towtank)
KUBEADM = env PATH="$(KUBERNETES)$(if $(KUBERNETES),:)$$PATH:$(CACHE)/conda/bin"
cluster-kubeadm: kubeadm-parts ## Install, test, upgrade and uninstall the chart on kubeadm, in virtual machines
	$(KUBEADM) $(GO) test -count=1 -timeout 3h -v \
		-exec "'$(CURDIR)/bin/with-kubeadm' -source '$(CURDIR)' -release $(RELEASED)" ./e2e/kubeadm

cluster-kubeadm-shell: kubeadm-parts ## Start that cluster without Towtank, and a shell beside it
	$(KUBEADM) bin/with-kubeadm -release $(RELEASED) bash

kubeadm-parts: kernel-tools
	$(KUBEADM) $(MAKE) dist DIST="-platforms linux/amd64 -cache $(CACHE)/layers"
	$(GO) build -o bin/with-kubeadm ./e2e/kubeadm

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
