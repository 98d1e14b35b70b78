#!/usr/bin/env bash
# engine.sh COMMAND…: runs the command beside a Docker engine that has its own namespaces and no way out of them. The
# command shares the engine's network, and its docker talks to that engine. README.md has the details.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$here/../..
export state=${TOWTANK_CACHE:-/var/cache/towtank}/kind
export mirror=192.0.2.1 # serves Debian packages, Go modules and DNS inside the engine's network

[ "$(id -u)" = 0 ] || { echo "engine.sh needs root" >&2; exit 1; }
kubernetes=(kubeadm kubelet kubectl kube-apiserver kube-controller-manager kube-scheduler kube-proxy coredns)
for program in mmdebstrap dpkg-scanpackages go "${kubernetes[@]}"; do
  command -v "$program" >/dev/null || { echo "$program is not in the PATH; see e2e/kind/README.md" >&2; exit 1; }
done
mkdir -p "$state"
exec 9>"$state/lock"
flock -n 9 || { echo "another engine is using $state" >&2; exit 1; }

# debian NAME OPTIONS… creates a Debian root in $state/NAME with mmdebstrap, unless one with these options is cached.
debian() {
  local root=$state/$1
  shift
  [ "$(cat "$root.options" 2>/dev/null)" != "$*" ] || return 0
  echo "Installing Debian in $root, once."
  rm -rf "$root" "$root.options"
  unshare --mount --pid --fork --kill-child --mount-proc mmdebstrap --quiet "$@" trixie "$root"
  echo "$*" >"$root.options"
}

debian base --variant=apt
debian engine --variant=apt --include=docker.io,docker-cli,docker-buildx,iptables,iproute2,procps,mount \
  --include=busybox,catatonit,dnsmasq-base
debian node --variant=apt --include=systemd,systemd-sysv,containerd,runc,conntrack,iptables,nftables,iproute2 \
  --include=mount,kmod,procps,catatonit,etcd-server
packages=$(sed -n 's/.*--no-install-recommends \([^&]*\).*/\1/p' \
  "$top"/{deploy,tools/kind/example,e2e/kind/images}/Dockerfile | xargs)
# shellcheck disable=SC2016 # mmdebstrap sets $1
debian packages --variant=extract --include="$packages" \
  --extract-hook='mkdir "$1/repo" && cd "$1/repo" && cp ../var/cache/apt/archives/*.deb . && dpkg-scanpackages . >Packages'
for module in . tools/dist tools/kind; do go -C "$top/$module" mod download; done

stop() {
  trap '' INT TERM
  if [ -n "${engine:-}" ]; then
    timeout 10 docker ps --all --quiet | xargs -r timeout 60 docker rm --force --volumes >/dev/null || true
    kill -KILL "$engine" || true # all processes and mounts end with the PID namespace
    wait "$engine" 2>/dev/null || true
  fi
  bash "$top/e2e/cluster/cgroups.sh" remove kind
  rm -rf "$state/run"
}

rm -rf "$state/run"
mkdir -p "$state"/run/{bin,cli-plugins,kubernetes} "$state/docker"
ln -s "$state/engine/usr/bin/docker" "$state/run/bin/"
ln -s "$state/engine/usr/libexec/docker/cli-plugins/docker-buildx" "$state/run/cli-plugins/"
unset "${!DOCKER_@}" "${!BUILDX_@}"
export PATH=$state/run/bin:$PATH DOCKER_HOST=unix://$state/run/docker.sock DOCKER_CONFIG=$state/run

trap stop EXIT
bash "$top/e2e/cluster/cgroups.sh" make kind
# shellcheck disable=SC2016 # the inner shell sets $1
setsid setpriv --pdeathsig KILL unshare --net --mount --pid --uts --ipc --fork --kill-child \
  bash -c 'bash "$1/../cluster/cgroups.sh" enter kind && exec unshare --cgroup bash "$1/init.sh"' engine "$here" \
  >"$state/engine.log" 2>&1 &
engine=$!
until docker version >/dev/null 2>&1; do
  kill -0 "$engine" || { tail "$state/engine.log" >&2; exit 1; }
  sleep 0.5
done

# The stand-ins for images from registries. The engine's data is cached, so later runs rebuild only what has changed.
for program in "${kubernetes[@]}"; do cp -p "$(command -v "$program")" "$state/run/kubernetes/"; done
version=$(kubeadm version -o short)
kind_files=$(go -C "$top/tools/kind" list -m -f '{{.Dir}}' sigs.k8s.io/kind)/images/base/files
system_images=$(kubeadm config images list --kubernetes-version "$version"
  grep -o 'registry.k8s.io/pause:[0-9.]*' "$kind_files/etc/containerd/config.toml")

# build STAGE TAGS…
build() {
  local stage=$1
  shift
  echo "Building $*."
  docker buildx build --quiet --target "$stage" "${@/#/--tag=}" --build-arg "MIRROR=$mirror" \
    --build-context "base-root=$state/base" --build-context "node-root=$state/node" \
    --build-context "goroot=$(go env GOROOT)" --build-context "kind=$kind_files" \
    --build-context "cluster=$top/e2e/cluster" \
    --build-context "kubernetes=$state/run/kubernetes" --build-context "archives=$state/archives" "$here/images"
}

mkdir -p "$state/archives"
build debian debian:13-slim
build golang "$(grep -o 'golang:[0-9.]*' "$top/deploy/Dockerfile")"
while read -r stage pattern; do
  mapfile -t tags < <(grep -E "$pattern" <<<"$system_images")
  build "$stage" "${tags[@]}"
  docker save --output "$state/archives/$stage.tar" "${tags[@]}"
done <<'STAGES'
pause /pause:
coredns /coredns:
kube-proxy /kube-proxy:
control-plane /(etcd|kube-apiserver|kube-controller-manager|kube-scheduler):
STAGES
export KIND_IMAGE=towtank-test-node:$version
build node "$KIND_IMAGE"

nsenter --net --target "$engine" "$@" 9>&-
