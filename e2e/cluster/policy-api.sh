#!/usr/bin/env bash
# The conformance tests of ClusterNetworkPolicy (sigs.k8s.io/network-policy-api) against the cluster of "make cluster".
# The results go where those of conformance.sh go.
#
#   policy-api.sh [REGULAR EXPRESSION]        only the tests with such a name
set -euo pipefail
cd "$(dirname "$0")"
cache=${TOWTANK_CACHE:-/var/cache/towtank}
out=/var/lib/towtank-cluster/policy-api

# shellcheck source=/dev/null
. ../go.sh
./kubectl get --raw=/readyz >/dev/null || {
  echo "policy-api: no cluster answers: make cluster makes one" >&2
  exit 1
}
mkdir -p "$out"
go test -C policyapi -c -vet=off -o "$out/policyapi.test"
module=$(go list -C policyapi -m -f '{{.Dir}}' sigs.k8s.io/network-policy-api)

# The image that the tests name. Their Pods serve SCTP, and are never ready on a kernel without it: see rawsctp.
CGO_ENABLED=0 go build -o "$out/rawsctp" ./rawsctp
tags=$(sed -n 's/^ *image: //p' "$module/conformance/base/manifests.yaml" | sort -u | paste -sd,)
"$cache/kubernetes/image" -o "$out/agnhost.image" -tags "$tags" -entrypoint /agnhost -args pause \
  "$cache"/layers/agnhost.*.tar "/agnhost=$out/rawsctp" "/agnhost-real=$cache/kubernetes/agnhost"

# In userspace Open vSwitch 3.1 tracks SCTP by address: a check would pass as a part of the association before it.
flush=true
for i in $(ip netns list | sed -n 's/^towtank-node\([0-9]\).*/\1/p'); do
  ./node "$i" ctr -n k8s.io images import "$out/agnhost.image" >/dev/null
  flush+=" && ./node $i ovs-ofctl -O OpenFlow15 ct-flush br-int ct_nw_proto=132"
done

crd=$module/config/crd/experimental/policy.networking.k8s.io_clusternetworkpolicies.yaml
./kubectl apply --server-side -f "$crd" >/dev/null
# The second command fails for an object that has no conditions yet.
./kubectl wait --for='jsonpath={.status.conditions[0].type}' -f "$crd" >/dev/null
./kubectl wait --for=condition=Established -f "$crd" >/dev/null
# A running agent takes up to 90 s to notice the definition, which is longer than the first test waits.
./kubectl -n kube-system rollout restart daemonset/towtank-agent >/dev/null
./kubectl -n kube-system rollout status --timeout=3m daemonset/towtank-agent >/dev/null

KUBECONFIG=/var/lib/towtank-cluster/admin.kubeconfig ip netns exec towtank-control "$out/policyapi.test" -test.v \
  -test.timeout=2h -test.run="TestConformance/${1:-}" -before-sctp="$flush" >"$out/log" 2>&1 ||
  cat "$out/log" # the log decides, but it is deleted with the cluster
grep -E '^( {4})?--- ' "$out/log" || tail "$out/log"
(cd ../.. && go run ./e2e/cluster/results "$out/log" e2e/cluster/results/specs.tsv docs/reference/conformance.md)
