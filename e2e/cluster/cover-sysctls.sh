#!/usr/bin/env bash
# cover-sysctls.sh [ROOT]: keeps kubelet from writing settings of the whole machine, by covering them with files that
# have the values it wants. The caller must have its own mount namespace.
set -euo pipefail
root=${1:-}
mkdir -p "$root/run/sysctl"
while read -r file value; do
  f=$root/run/sysctl/${file//\//-}
  echo "$value" >"$f"
  mount --bind "$f" "$root/proc/sys/$file"
done <<'S'
vm/overcommit_memory 1
vm/panic_on_oom 0
kernel/panic 10
kernel/panic_on_oops 1
kernel/keys/root_maxkeys 1000000
kernel/keys/root_maxbytes 25000000
S
