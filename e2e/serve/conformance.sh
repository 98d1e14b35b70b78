#!/usr/bin/env bash
# Kubernetes' specs of NetworkPolicy and the conformance tests of network-policy-api, unmodified, against the cluster
# that KUBECONFIG names. make test-serve PART=conformance builds them, and runs this under towtank serve.
set -euo pipefail
cd "$(dirname "$0")/../.."

module=$(go list -m -f '{{.Dir}}' sigs.k8s.io/network-policy-api)
crd=$module/config/crd/experimental/policy.networking.k8s.io_clusternetworkpolicies.yaml
kubectl apply --server-side -f "$crd"
# The second command fails for an object that has no conditions yet.
kubectl wait --for='jsonpath={.status.conditions[0].type}' -f "$crd"
kubectl wait --for=condition=Established -f "$crd"

# The specs mostly wait, so that many can run at once. The others' policies are for all namespaces: they come after.
bin/ginkgo --procs="${PROCS:-8}" --focus=Netpol --no-color --silence-skips \
  e2e/cluster/kubernetes/bin/conformance.test -- --kubeconfig="$KUBECONFIG" --provider=skeleton
bin/policyapi.test -test.v | grep -E '^( {4})?--- |^(PASS|FAIL)'
