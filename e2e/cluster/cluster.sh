#!/usr/bin/env bash
# A real Kubernetes cluster on this machine, with Towtank as its network. It needs root, and no container engine.
#
#   sudo make cluster          two nodes; NODES=6 for more
#   sudo make cluster-down     nothing stays but the programs and images in the cache
#   sudo OVS=pod make cluster  with Open vSwitch in Pods, as deploy/ovs.yaml has it; else each node has one of its own
#   sudo NETWORK=reference make cluster     with kube-proxy and Debian's CNI plugins instead of Towtank
#   sudo make cluster KUBERNETES=/opt/kubernetes/bin     with these programs, and not with compiled ones
#   sudo make cluster RELEASE=efb23363      with the chart and the image of that commit (0.2.0 or later)
#
#   ┌ towtank-control ──────────────────────────────┐     ┌ towtank-outside ──────────────────────┐
#   │ etcd, API server, controllers, scheduler      ├─────┤ 192.168.77.200: a host that tells who │
#   │ bridge 192.168.77.254                         │     │ asks (port 8080), and a DNS server    │
#   └──────┬─────────────────────────┬──────────────┘     └───────────────────────────────────────┘
#   ┌ towtank-node1 ─────────┐ ┌ towtank-node2 ──────┐
#   │ 192.168.77.1           │ │ 192.168.77.2        │    Each is a network namespace; a node has namespaces of its own for
#   │ Open vSwitch           │ │ …                   │    mounts, processes, cgroups and its name, too: see node.sh.
#   │ containerd, kubelet    │ │                     │
#   └────────────────────────┘ └─────────────────────┘
set -euo pipefail
cd "$(dirname "$0")"
here=$PWD
export cache=${TOWTANK_CACHE:-/var/cache/towtank}
export state=/var/lib/towtank-cluster
export network=192.168.77
export NETWORK=${NETWORK:-towtank} OVS=${OVS:-node}
nodes=${NODES:-2}
control=$network.254
programs=$cache/kubernetes
kubectl=(ip netns exec towtank-control "$programs/bin/kubectl" "--kubeconfig=$state/admin.kubeconfig")

say() { printf '%s %s\n' "$(date +%T)" "$*"; }

fail() {
  echo "cluster: $*" >&2
  exit 1
}

# background PROGRAM ARGUMENTS…: starts it in the namespace of the control plane; it goes on when this script has ended.
background() {
  setsid ip netns exec "$where" "$@" >"$state/$name.log" 2>&1 </dev/null &
  echo $! >"$state/$name.pid"
}

# until_true SECONDS WHAT COMMAND…
until_true() {
  local seconds=$1 what=$2 end=$((SECONDS + $1))
  shift 2
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || fail "$what: not within $seconds s; logs are in $state"
    sleep 0.2
  done
}

check() {
  [ "$(id -u)" = 0 ] || fail "it needs root: namespaces, mounts, Open vSwitch"
  [[ $nodes =~ ^[1-9]$ ]] || fail "NODES: found $nodes, allowed: 1 to 9"
  [[ $NETWORK =~ ^(towtank|reference)$ ]] || fail "NETWORK: found $NETWORK, allowed: towtank, reference"
  . ../go.sh
  command -v helm >/dev/null || fail "helm is not installed: make cluster fetches it"
  [[ ${KUBERNETES:-/} = /* ]] || fail "KUBERNETES: found $KUBERNETES, allowed: an absolute path"
  [[ $OVS =~ ^(node|pod)$ ]] || fail "OVS: found $OVS, allowed: node, pod"
  local missing=() p
  declare -A package=(
    [containerd]=containerd [runc]=runc [etcd]=etcd-server [mmdebstrap]=mmdebstrap [ovs-vswitchd]=openvswitch-switch [ip]=iproute2
    [nft]=nftables [ethtool]=ethtool [openssl]=openssl [curl]=curl [iptables]=iptables [conntrack]=conntrack [catatonit]=catatonit
    [sysctl]=procps
  )
  for p in "${!package[@]}"; do command -v "$p" >/dev/null || missing+=("${package[$p]}"); done
  [ -d /usr/lib/cni ] || missing+=(containernetworking-plugins)
  compgen -G '/usr/lib/*/libtcmalloc_minimal.so.4' >/dev/null || missing+=(libtcmalloc-minimal4)
  [ ${#missing[@]} = 0 ] || install_packages "${missing[@]}" || fail "installing ${missing[*]} failed"
}

# install_packages PACKAGES… Their services are not needed: Debian asks a file whether they may start. That is as before
# when this ends, also by Ctrl-C.
install_packages() (
  say "installing $*"
  policy=/usr/sbin/policy-rc.d
  before=$(mktemp -d)
  [ ! -e $policy ] || cp -a $policy "$before/file"
  trap 'rm -f $policy; [ ! -e "$before/file" ] || mv "$before/file" $policy; rmdir "$before"' EXIT
  trap 'exit 130' INT TERM
  printf '#!/bin/sh\nexit 101\n' >$policy
  chmod +x $policy
  apt-get update -qq >/dev/null &&
    DEBIAN_FRONTEND=noninteractive apt-get install -yqq --no-install-recommends "$@" >/dev/null
)

# add_namespace NAME creates a network namespace whose sysctls do not depend on those of the host.
add_namespace() {
  ip netns add "$1"
  ip netns exec "$1" sysctl --quiet --ignore --load="$here/../../e2e/machine/namespace/sysctl.conf"
}

fabric() {
  add_namespace towtank-control
  add_namespace towtank-outside
  ip -n towtank-control link set lo up
  ip -n towtank-control link add bridge type bridge
  ip -n towtank-control addr add "$control/24" dev bridge
  ip -n towtank-control link set bridge up
  plug towtank-outside "$network.200"
  for i in $(seq "$nodes"); do
    add_namespace "towtank-node$i"
    plug "towtank-node$i" "$network.$i"
  done
}

# plug NAMESPACE ADDRESS connects a namespace to the bridge. Its network card has the same MAC address each time.
plug() {
  ip -n "$1" link set lo up
  ip -n towtank-control link add "to-${1#towtank-}" type veth \
    peer name eth0 address "$(printf 02:00:00:00:00:%02x "${2##*.}")" netns "$1"
  ip -n towtank-control link set "to-${1#towtank-}" master bridge up
  # Open vSwitch in userspace takes frames as they are: the checksum has to be there.
  ip netns exec towtank-control ethtool -K "to-${1#towtank-}" tx off >/dev/null
  ip -n "$1" addr add "$2/24" dev eth0
  ip -n "$1" link set eth0 up
  ip -n "$1" route add default via "$control"
}

# certificate NAME SUBJECT [ALTERNATIVE NAMES] makes a certificate and a kubeconfig with it.
certificate() {
  local f=$state/$1
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "$2" -keyout "$f.key" -out "$f.csr" 2>/dev/null
  printf 'keyUsage=digitalSignature\nextendedKeyUsage=serverAuth,clientAuth\n%s\n' "${3:+subjectAltName=$3}" >"$f.ext"
  openssl x509 -req -in "$f.csr" -CA "$state/ca.crt" -CAkey "$state/ca.key" -CAcreateserial -days 365 -extfile "$f.ext" -out "$f.crt" 2>/dev/null
  cat >"$f.kubeconfig" <<K
apiVersion: v1
kind: Config
clusters: [{name: towtank, cluster: {server: "https://$control:6443", certificate-authority-data: $(base64 -w0 "$state/ca.crt")}}]
users: [{name: $1, user: {client-certificate-data: $(base64 -w0 "$f.crt"), client-key-data: $(base64 -w0 "$f.key")}}]
contexts: [{name: towtank, context: {cluster: towtank, user: $1}}]
current-context: towtank
K
}

# own_certificate is that of the API server, with the key for tokens of ServiceAccounts. The key before still counts.
own_certificate() {
  certificate apiserver /CN=kube-apiserver \
    "DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local,IP:127.0.0.1,IP:10.96.0.1,IP:$control"
  openssl ecparam -name prime256v1 -genkey -noout -out "$state/accounts.key"
  openssl ec -in "$state/accounts.key" -pubout 2>/dev/null >>"$state/accounts.pub"
}

certificates() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=towtank -keyout "$state/ca.key" -out "$state/ca.crt" 2>/dev/null
  own_certificate
  certificate admin /O=system:masters/CN=admin
  certificate controllers /CN=system:kube-controller-manager
  certificate scheduler /CN=system:kube-scheduler
  certificate aggregator /CN=aggregator
  certificate proxy /CN=system:kube-proxy
  for i in $(seq "$nodes"); do certificate "node$i" "/O=system:nodes/CN=system:node:node$i"; done
}

control_plane() {
  local where=towtank-control name s=$state
  name=etcd background etcd --data-dir "$s/etcd" --unsafe-no-fsync --listen-client-urls http://127.0.0.1:2379 \
    --advertise-client-urls http://127.0.0.1:2379
  name=apiserver background "$programs/bin/kube-apiserver" --etcd-servers=http://127.0.0.1:2379 --secure-port=6443 \
    --advertise-address="$control" --tls-cert-file="$s/apiserver.crt" --tls-private-key-file="$s/apiserver.key" \
    --client-ca-file="$s/ca.crt" --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file="$s/accounts.pub" --service-account-signing-key-file="$s/accounts.key" \
    --service-cluster-ip-range=10.96.0.0/16 --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
    --allow-privileged=true --kubelet-preferred-address-types=InternalIP --requestheader-client-ca-file="$s/ca.crt" \
    --requestheader-allowed-names=aggregator --requestheader-username-headers=X-Remote-User \
    --requestheader-group-headers=X-Remote-Group --requestheader-extra-headers-prefix=X-Remote-Extra- \
    --proxy-client-cert-file="$s/aggregator.crt" --proxy-client-key-file="$s/aggregator.key" --enable-aggregator-routing=true \
    --kubelet-client-certificate="$s/admin.crt" --kubelet-client-key="$s/admin.key"
  until_true 120 "the API server" "${kubectl[@]}" get --raw=/readyz
  name=controllers background "$programs/bin/kube-controller-manager" --kubeconfig="$s/controllers.kubeconfig" \
    --authentication-kubeconfig="$s/controllers.kubeconfig" --authorization-kubeconfig="$s/controllers.kubeconfig" \
    --leader-elect=false --bind-address=127.0.0.1 --allocate-node-cidrs=true --cluster-cidr=10.10.0.0/16 \
    --service-cluster-ip-range=10.96.0.0/16 --service-account-private-key-file="$s/accounts.key" --root-ca-file="$s/ca.crt" \
    --use-service-account-credentials=true --cluster-signing-cert-file="$s/ca.crt" --cluster-signing-key-file="$s/ca.key"
  name=scheduler background "$programs/bin/kube-scheduler" --kubeconfig="$s/scheduler.kubeconfig" \
    --authentication-kubeconfig="$s/scheduler.kubeconfig" --authorization-kubeconfig="$s/scheduler.kubeconfig" \
    --leader-elect=false --bind-address=127.0.0.1
}

# outside is the host outside: it answers with who asked, and the nodes resolve names there.
outside() {
  local where=towtank-outside name
  printf '. {\n template ANY ANY {\n  rcode NXDOMAIN\n }\n}\n' >"$state/outside.corefile"
  # One of Kubernetes' specs asks for this name.
  printf '8.in-addr.arpa {\n hosts /dev/null . {\n  8.8.8.8 dns.google\n }\n}\n' >>"$state/outside.corefile"
  name=outside background "$programs/agnhost" netexec --http-port=8080
  name=outside-dns background "$programs/coredns" -conf "$state/outside.corefile"
}

# node N starts the node's own processes, all below one whose end is theirs. Its disk is in memory.
node() {
  local i=$1 disk=$state/node$1/disk
  mkdir -p "$disk"
  mountpoint -q "$disk" || mount -t tmpfs tmpfs "$disk"
  "$here/cgroups.sh" make "node$i"
  # Not "ip netns exec", which hides the cgroups. The node's first process enters them, not the one that waits for it:
  # with cgroup v2 no process that the node does not see may be there.
  setsid nsenter --net="/run/netns/towtank-node$i" unshare --mount --uts --pid --fork --kill-child \
    bash -c '"$1/cgroups.sh" enter "node$2" && exec unshare --cgroup "$1/node.sh" "$2"' node "$here" "$i" \
    >"$state/node$i/log" 2>&1 </dev/null &
  echo $! >"$state/node$i.pid"
}

# end NAMESPACE kills what runs there. Its name is a sure sign, and a PID from a file is none: after a boot it may be
# anybody's. With the first process of a node its Pods end, too.
end() {
  local pids
  while pids=$(ip netns pids "$1") && [ "$pids" ]; do
    xargs kill -KILL <<<"$pids" 2>/dev/null || true # some have ended meanwhile
    sleep 0.1
  done
}

# reboot N: all that runs on the node ends at once. It starts again with its disk.
reboot() {
  end "towtank-node$1"
  "$here/cgroups.sh" remove "node$1"
  ip -n towtank-control link del "to-node$1"
  ip netns del "towtank-node$1"
  sleep 5 # a machine takes longer: within a second nobody would know that it was off
  add_namespace "towtank-node$1"
  plug "towtank-node$1" "$network.$1"
  node "$1"
  routes
}

# renew gives the API server a new certificate and a new key for tokens, and starts it and the controllers with them.
renew() {
  own_certificate
  restart apiserver controllers
}

# restart NAME… kills these programs of the control plane, and starts them again.
restart() {
  local name where=towtank-control program pid
  for name in "$@"; do
    pid=$(cat "$state/$name.pid")
    [ "/proc/$pid/ns/net" -ef "/run/netns/$where" ] || fail "$name does not run"
    mapfile -d '' program <"/proc/$pid/cmdline"
    kill -KILL "$pid" # it would let requests end for a minute
    while grep -q . "/proc/$pid/cmdline" 2>/dev/null; do sleep 0.1; done
    background "${program[@]}"
    until_true 120 "the API server" "${kubectl[@]}" get --raw=/readyz # the controllers end if it refuses them
  done
}

install_network() {
  local chart=("$cache"/dist/towtank-*.tgz)
  [ -z "${RELEASE:-}" ] || chart=("$cache/release/deploy/chart")
  local helm=(ip netns exec towtank-control helm "--kubeconfig=$state/admin.kubeconfig" install towtank
    "${chart[@]}" -n kube-system -f "$here/values.yaml")
  case $NETWORK-$OVS in
  reference-*) ;;
  *-node) "${helm[@]}" ;;
  # In userspace it makes no tunnels over a link of the kernel's.
  *-pod) "${helm[@]}" --set ovs.enabled=true,ovs.datapath=netdev,settings.trafficMode=noEncap ;;
  esac >/dev/null
  "${kubectl[@]}" apply -f "$here/coredns.yaml" >/dev/null
}

# build_release makes the image of an earlier commit, with the tag that its manifests name.
build_release() {
  rm -rf "$cache/release"
  mkdir "$cache/release"
  git -C ../.. archive "$RELEASE" | tar -x -C "$cache/release"
  SOURCE=$cache/release TAG=$(sed -n 's/^ *image: towtank://p' "$cache/release/deploy/controller.yaml") "$here/build.sh"
}

nodes_ready() {
  [ "$("${kubectl[@]}" get nodes -o 'jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}' | grep -c True)" = "$nodes" ]
}

# routes lets the API server reach Pods, for "kubectl proxy" and webhooks: here it is on no node. Without Towtank the
# nodes need them, too.
routes() {
  local pods via i
  "${kubectl[@]}" get nodes -o 'jsonpath={range .items[*]}{.spec.podCIDR} {.status.addresses[0].address}{"\n"}{end}' |
    while read -r pods via; do
      ip -n towtank-control route replace "$pods" via "$via"
      [ "$NETWORK" = reference ] || continue
      for i in $(seq "$nodes"); do
        [ "$via" = "$network.$i" ] || ip -n "towtank-node$i" route replace "$pods" via "$via"
      done
    done
}

pods_ready() {
  local pods
  pods=$("${kubectl[@]}" get pods -A --no-headers) && [ "$pods" ] &&
    awk '{split($3, n, "/")} $4 != "Running" || n[1] != n[2] {exit 1}' <<<"$pods"
}

up() {
  check
  [ ! -e "$state" ] || fail "there is a cluster already: make cluster-down removes it"
  "$here/build.sh"
  [ -z "${RELEASE:-}" ] || build_release
  trap 'code=$?; trap - EXIT; [ $code = 0 ] || { [ -n "${KEEP:-}" ] || { say "removing what was made"; down; }; }; exit $code' EXIT
  trap 'exit 130' INT TERM
  mkdir -p "$state"
  began=$SECONDS
  say "network and control plane"
  fabric
  certificates
  control_plane
  outside
  say "$nodes nodes"
  for i in $(seq "$nodes"); do node "$i"; done
  say "the network ($NETWORK) and CoreDNS" # Towtank as docs/plugin/install.md says, the other by node.sh
  install_network
  until_true 180 "nodes are not Ready" nodes_ready
  routes
  until_true 180 "Pods are not ready" pods_ready
  say "ready after $((SECONDS - began)) s"
  cat <<T

  e2e/cluster/kubectl get pods -A -o wide
  e2e/cluster/kubectl create deployment web --image=agnhost:1 --replicas=2 -- /agnhost netexec
  e2e/cluster/kubectl expose deployment web --port=80 --target-port=8080 --type=NodePort

T
}

down() {
  local f i
  for i in $(ip netns list | awk '$1 ~ /^towtank-(control|outside|node[1-9])$/ {print $1}'); do
    end "$i"
    ip netns del "$i"
  done
  for f in "$state"/*.cgroups; do
    [ ! -e "$f" ] || "$here/cgroups.sh" remove "$(basename "$f" .cgroups)"
  done
  for f in "$state"/node*/disk; do umount -l "$f" 2>/dev/null || true; done
  rm -rf --one-file-system "$state"
}

case ${1:-} in
check) check ;;
up) up ;;
down) down ;;
reboot) reboot "$2" ;;
renew) renew ;;
restart) restart "$2" ;;
*)
  sed -n '2,9p' "$0"
  exit 2
  ;;
esac
