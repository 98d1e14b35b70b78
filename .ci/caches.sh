# shellcheck shell=sh
# .ci/run and make release-check source this file. It sets no compiler flag, so they compile what a user compiles.

# make test-fresh shares these caches. It runs as a user who cannot read root's own.
cache=${TOWTANK_CACHE:-/var/cache/towtank}
export GOCACHE="$cache/go-build" GOMODCACHE="$cache/go-mod"
