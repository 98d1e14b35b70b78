# shellcheck shell=sh disable=SC2089,SC2090 # the quotes in GOFLAGS are for the go command
# .ci/run and make release-check source this file, so that each package is compiled once for all of their targets.

# Everything compiles as a release does (tools/dist). The other flags save time: make lint runs vet, nothing needs debug
# information, and the compiler, linker and vet collect garbage less often.
GOFLAGS="$(go env GOFLAGS) -trimpath -count=1 -vet=off -gcflags=all=-dwarf=false -ldflags=-w '-toolexec=env GOGC=400'"
export GOFLAGS CGO_ENABLED=0

# make test-fresh shares these caches. It runs as a user who cannot read root's own.
cache=${TOWTANK_CACHE:-/var/cache/towtank}
export GOCACHE="$cache/go-build" GOMODCACHE="$cache/go-mod"
