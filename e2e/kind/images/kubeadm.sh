#!/bin/bash
# Runs kubeadm, after importing the images that kind's published node image already has.
set -euo pipefail
load() { for name; do ctr --connect-timeout 1m -n k8s.io images import "/kind/images/$name.tar"; done; }

case "$1 ${2:-}" in
"init --config"*)
  load pause coredns kube-proxy control-plane
  /usr/bin/kubeadm "$@"
  # The cache of conda-forge's CoreDNS has no option "disable".
  kubectl -n kube-system get configmap coredns -o yaml | sed '/^ *disable /d' | kubectl replace -f -
  exit
  ;;
join*) load pause coredns kube-proxy ;;
esac
exec /usr/bin/kubeadm "$@"
