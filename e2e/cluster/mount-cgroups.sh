#!/usr/bin/env bash
# mount-cgroups.sh DIR: mounts the cgroup hierarchies at DIR, for a caller that has its own cgroup namespace.
set -euo pipefail
if [ -f /sys/fs/cgroup/cgroup.controllers ]; then
  mount -t cgroup2 cgroup2 "$1"
  # A group with processes cannot share out its controllers: they move into one below.
  mkdir -p "$1/init"
  xargs -rn1 <"$1/cgroup.procs" >"$1/init/cgroup.procs" 2>/dev/null || true
  sed 's/\(^\| \)/\1+/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"
else
  mount -t tmpfs tmpfs "$1"
  while IFS=: read -r _ controllers _; do
    d=$1/${controllers#name=}
    [ -n "$controllers" ] || continue
    mkdir -p "$d"
    case $controllers in name=*) controllers=none,$controllers ;; esac
    mount -t cgroup -o "$controllers" cgroup "$d"
  done </proc/self/cgroup
fi
