# shellcheck shell=sh
# .ci/run and make release-check source this file. It sets no compiler flag, so they compile what a user compiles.

# make test-fresh shares these caches. It runs as a user who cannot read root's own.
cache=${TOWTANK_CACHE:-/var/cache/towtank}
export GOCACHE="$cache/go-build" GOMODCACHE="$cache/go-mod"

# The compiler and the linker save time by collecting garbage less often. That does not change what they produce.
# shellcheck disable=SC2089,SC2090 # the quotes are for the go command
GOFLAGS="$(go env GOFLAGS) '-toolexec=env GOGC=400'"
# shellcheck disable=SC2090
export GOFLAGS
