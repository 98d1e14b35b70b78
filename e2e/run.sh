#!/usr/bin/env bash
# make e2e: checks the machine with tools/e2e, builds the programs, and passes its arguments to tools/e2e.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

if [ "$(id -u)" != 0 ]; then
  echo "e2e: network namespaces, Open vSwitch and iptables need root: run it with sudo" >&2
  exit 1
fi

# shellcheck source=/dev/null
. e2e/go.sh
echo "e2e: checking the requirements"
go build -o bin/tools/ ./tools/e2e && bin/tools/e2e -check || exit 1

echo "e2e: building the programs; the first build takes several minutes"
make --silent build || exit 1
exec bin/tools/e2e "$@"
