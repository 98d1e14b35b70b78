#!/usr/bin/env bash
# What a cluster needs, built once into the cache: Kubernetes' own programs, Debian's part of the images, and the images.
# Towtank itself is built each time, of this source, as make dist does.
set -euo pipefail
cd "$(dirname "$0")"
cache=${TOWTANK_CACHE:-/var/cache/towtank}
programs=$cache/kubernetes
layers=$cache/layers
images=$cache/images
mkdir -p "$programs/bin" "$layers" "$images"
export CGO_ENABLED=0

say() { printf '%s %s\n' "$(date +%T)" "$*"; }

# program NAME COMMAND…: builds $package of the pinned release with the command, if that changed since.
program() {
  local name=$1 of
  shift
  of=$(cat kubernetes/go.sum kubernetes/*.go kubernetes/*/*.go | sha256sum)
  [ -x "$programs/$name" ] && [ "$(cat "$programs/$name.of" 2>/dev/null)" = "$of" ] && return
  say "building $name; the first time takes minutes"
  (cd kubernetes && "$@" -trimpath -ldflags "-s -w $release" -o "$programs/$name.new" "$package")
  mv "$programs/$name.new" "$programs/$name"
  echo "$of" >"$programs/$name.of"
}

# debian NAME PACKAGES…: a layer with packages of the Debian release that deploy/Dockerfile names.
debian() {
  local name=$1 suite=trixie mirror
  shift
  [ -e "$layers/$name.$(tr -s ' ' - <<<"$*").tar" ] && return
  say "Debian for the image $name"
  mirror=$(apt-get indextargets --format '$(REPO_URI)' | grep -v security | head -n 1)
  rm -f "$layers/$name".*.tar
  mmdebstrap --quiet --variant=essential --include="$(tr -s ' ' , <<<"$*")" "$suite" "$layers/new.tar" "$mirror"
  mv "$layers/new.tar" "$layers/$name.$(tr -s ' ' - <<<"$*").tar"
}

# image NAME TAGS ENTRYPOINT PARTS…
image() {
  local name=$1 tags=$2 entrypoint=$3
  shift 3
  "$programs/image" -o "$images/new" -tags "$tags" -entrypoint "$entrypoint" ${args:+-args "$args"} "$@"
  mv "$images/new" "$images/$name.image"
}

version=$(sed -n 's|^\tk8s.io/kubernetes \(v[0-9.]*\)$|\1|p' kubernetes/go.mod)
minor=${version#v1.}
v=k8s.io/component-base/version
release="-X $v.gitVersion=$version -X $v.gitMajor=1 -X $v.gitMinor=${minor%%.*} -X $v.gitTreeState=clean"
names=(kube-apiserver kube-controller-manager kube-proxy kube-scheduler kubectl kubelet)
if [ -e /var/lib/towtank-cluster ]; then
  : # a cluster keeps the programs that it runs
elif [ -n "${KUBERNETES:-}" ]; then
  for name in "${names[@]}"; do
    [ -x "$KUBERNETES/$name" ] || { echo "cluster: KUBERNETES: $KUBERNETES has no program $name" >&2; exit 1; }
    cp --remove-destination "$KUBERNETES/$name" "$programs/bin/" # nodes see the cache, and not every mount
  done
else
  package=. program kubernetes go build
  for name in "${names[@]}"; do ln -sf ../kubernetes "$programs/bin/$name"; done
fi
package=./coredns program coredns go build
package=./image program image go build
package=k8s.io/kubernetes/test/images/agnhost program agnhost go build

debian agnhost bind9-dnsutils conntrack curl iproute2 iputils-ping netcat-openbsd procps socat wget
[ -e "$images/pause.image" ] || image pause pause "/pause -P" "/pause=$(command -v catatonit)"
[ "$images/coredns.image" -nt "$programs/coredns" ] || image coredns coredns:1 /coredns "/coredns=$programs/coredns"
[ "$images/agnhost.image" -nt "$programs/agnhost" ] ||
  image agnhost agnhost:1 /agnhost "$layers"/agnhost.*.tar "/agnhost=$programs/agnhost"

if [ -n "${CONFORMANCE:-}" ]; then # the specs, and the images that they name: all are served by agnhost and Debian's tools
  package=./conformance program conformance.test go test -c -vet=off
  package=github.com/onsi/ginkgo/v2/ginkgo program ginkgo go build
  if [ ! "$images/conformance.image" -nt "$programs/conformance.test" ]; then
    "$programs/conformance.test" --list-images 2>/dev/null >"$images/list"
    tags() { grep -E "$1" "$images/list" | paste -sd,; }
    image pause "pause,$(tags /pause:)" "/pause -P" "/pause=$(command -v catatonit)"
    image nginx "$(tags /nginx:)" "/agnhost netexec --http-port=80" "$layers"/agnhost.*.tar "/agnhost=$programs/agnhost"
    # The last one is what the next run looks for.
    porter=$(cd kubernetes && go list -m -f '{{.Dir}}' k8s.io/kubernetes)/test/images/agnhost/porter
    args=pause image conformance "$(tags '/(agnhost|glibc-dns-testing|busybox|distroless-iptables):')" /agnhost "$layers"/agnhost.*.tar \
      "/agnhost=$programs/agnhost" "/coredns=$programs/coredns" "/localhost.crt=$porter/localhost.crt" \
      "/localhost.key=$porter/localhost.key"
  fi
  package=k8s.io/kubernetes/test/images/regression-issue-74839 program regression go build # answers out of any window
  [ "$images/regression.image" -nt "$programs/regression" ] || image regression \
    "$(grep /regression-issue-74839: "$images/list")" /regression "/regression=$programs/regression"
fi

# dist ARGUMENTS… makes packages of Towtank for this machine, and has new nodes load the images among them.
dist() {
  local f
  "$programs/dist" -root ../.. -o "$cache/dist" -cache "$layers" -platforms "linux/$(go env GOARCH)" "$@"
  for f in "$cache"/dist/*.oci.tar; do ln -sf "$f" "$images/$(basename "$f" .oci.tar).image"; done
}

say "Towtank${TAG:+ of $SOURCE}" # another one for updates
env -u GOROOT go build -C ../../tools/dist -o "$programs/dist" .
if [ -n "${TAG:-}" ]; then
  dist -parts towtank -source "$SOURCE" -tag "$TAG"
elif [ -z "${CONFORMANCE:-}" ]; then
  rm -f "$cache"/dist/*.{tgz,tar.gz,deb} "$images"/towtank{,-ovs}.image
  dist -parts "cli,chart,towtank$([ "${OVS:-}" != pod ] || echo ,towtank-ovs)"
  tar -xf "$cache"/dist/towtank_*.tar.gz -C "$programs/bin" towtank kubectl-towtank
fi
