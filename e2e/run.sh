#!/usr/bin/env bash
# Installs what make e2e needs, and passes its arguments to tools/e2e.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

if [ "$(id -u)" != 0 ]; then
  echo "e2e: network namespaces, Open vSwitch and iptables need root: run it with sudo" >&2
  exit 1
fi

# shellcheck source=/dev/null
. e2e/go.sh
declare -A package=(
  [ovs-vswitchd]=openvswitch-switch [ip]=iproute2 [iptables-restore]=iptables [ipset]=ipset [ethtool]=ethtool
  [nft]=nftables [conntrack]=conntrack [make]=make
)
missing=()
[ -x /usr/lib/cni/ptp ] || [ -x /opt/cni/bin/ptp ] || missing+=(containernetworking-plugins)
for tool in "${!package[@]}"; do command -v "$tool" >/dev/null || missing+=("${package[$tool]}"); done
if [ ${#missing[@]} -gt 0 ]; then
  echo "e2e: installing ${missing[*]}"
  apt-get update -q && apt-get install -yq --no-install-recommends "${missing[@]}" || exit 1
fi

echo "e2e: building the programs; the first build takes several minutes"
make --silent build && go build -o bin/tools/ ./tools/e2e || exit 1
exec bin/tools/e2e "$@"
