#!/usr/bin/env bash
# How long 180 Pods that are made at once take until all are ready, each time in a new cluster without other traffic.
# The networks take turns, as the speed of a shared machine changes. docs/reference/benchmarks.md has results.
#
#   sudo make bench-cluster    about 15 minutes
#
#   ROUNDS=1          how often each network is measured (3)
#   PROFILES=/tmp/p   a directory in which "perf record" leaves a profile of the whole machine for each run
set -euo pipefail
if [ -n "${PROFILES:-}" ]; then
  command -v perf >/dev/null || { echo "many-pods: PROFILES needs perf: apt-get install linux-perf" >&2; exit 1; }
  mkdir -p "$PROFILES"
  PROFILES=$(realpath "$PROFILES")
fi
cd "$(dirname "$0")"
trap 'exit 130' INT TERM
pods=180

# measure NAME prints the time for the cluster that NETWORK and OVS ask for.
measure() {
  KEEP='' ./cluster.sh up >/dev/null # if it fails, it removes what it made
  trap './cluster.sh down' EXIT
  ./kubectl apply -f crowd.yaml >/dev/null
  ./kubectl scale deployment/crowd --replicas=$pods >/dev/null
  began=${EPOCHREALTIME//[.,]/}
  ${PROFILES:+perf record -q -a -e cpu-clock -F 100 -o "$PROFILES/$NETWORK-$OVS-$round.perf" --} \
    ./kubectl wait deployment/crowd --for=jsonpath='{.status.readyReplicas}'=$pods --timeout=10m |
    while read -r _; do # perf ends later
      tenths=$(((${EPOCHREALTIME//[.,]/} - began) / 100000))
      printf '%4d.%d s  %s\n' $((tenths / 10)) $((tenths % 10)) "$1"
    done
  ./cluster.sh down
  trap - EXIT
}

for round in $(seq "${ROUNDS:-3}"); do
  NETWORK=reference OVS=node measure "kube-proxy and ptp"
  NETWORK=towtank OVS=pod measure "Towtank with routes"
  NETWORK=towtank OVS=node measure "Towtank with tunnels"
done
