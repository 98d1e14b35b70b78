#!/usr/bin/env bash
# Kubernetes' own network specs against the cluster of "make cluster". The results go to results/specs.tsv, and must
# not get worse; docs/reference/conformance.md sums them up.
#
#   conformance.sh [REGULAR EXPRESSION]        "make conformance" runs those that every cluster has to pass
#
#   PROCS=1   how many run at once (4)
set -euo pipefail
cd "$(dirname "$0")"
cache=${TOWTANK_CACHE:-/var/cache/towtank}
out=/var/lib/towtank-cluster/conformance
focus=${1:-sig-network.*Conformance}
# Left out is what needs more than this cluster has: results/specs.tsv says why, for each spec.
labels='!Disruptive && Feature: isSubsetOf {LocalhostNodePorts, NetworkPolicy}'

. ../go.sh
./kubectl get --raw=/readyz >/dev/null || {
  echo "conformance: no cluster answers: make cluster makes one" >&2
  exit 1
}
CONFORMANCE=1 ./build.sh
mkdir -p "$out/bin"
rm -f "$out/report.json"
trap './kubectl label nodes --all topology.kubernetes.io/zone- >/dev/null' EXIT
for i in $(ip netns list | sed -n 's/^towtank-node\([0-9]\).*/\1/p'); do
  for f in conformance nginx pause regression; do ./node "$i" ctr -n k8s.io images import "$cache/images/$f.image" >/dev/null; done
  ./kubectl label node "node$i" --overwrite "topology.kubernetes.io/zone=zone-$((i % 3))" >/dev/null
done
ln -sf "$cache/kubernetes/bin/kubectl" "$out/bin/kubectl"
PATH=$out/bin:$PATH ip netns exec towtank-control "$cache/kubernetes/ginkgo" --procs="${PROCS:-4}" --focus="$focus" \
  --label-filter="$labels" --skip='pull an image' \
  --no-color --timeout=2h --output-dir="$out" --json-report=report.json \
  "$cache/kubernetes/conformance.test" -- --kubeconfig=/var/lib/towtank-cluster/admin.kubeconfig --provider=skeleton \
  --num-nodes="$(ip netns list | grep -c ^towtank-node)" --kubectl-path="$out/bin/kubectl" --report-dir="$out" \
  >"$out/log" 2>&1 || true # the report decides: some specs are known to fail
tail -n 5 "$out/log"
(cd ../.. && go run ./e2e/cluster/results "$out/report.json" e2e/cluster/results/specs.tsv \
  docs/reference/conformance.md)
