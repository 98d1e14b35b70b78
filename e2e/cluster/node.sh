#!/usr/bin/env bash
# node.sh N: what runs on a node, in namespaces that cluster.sh made for it. Its root is this machine's with its disk as
# a layer above it. The first process is this script: when it ends, so do all others.
set -euo pipefail
i=$1
name=node$i
address=$network.$i
node=$state/$name
own=(kubelet containerd) # what is large, or must not lie on an overlay

# The root: mounts of this machine do not follow, so those that a node needs come anew.
mount --make-rprivate /
disk=$node/disk
root=$disk/root
new=
[ -d "$root" ] || new=yes
mkdir -p "$disk"/{above,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$disk/above,workdir=$disk/work" "$root"
mount --rbind /dev "$root/dev"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
mkdir -p "$root$state" "$root$cache"
for d in "${own[@]}"; do
  mkdir -p "$node/$d" "$root/var/lib/$d"
  mount --bind "$node/$d" "$root/var/lib/$d"
done
mount --rbind "$cache" "$root$cache"
mount --bind "$state" "$root$state"

bash "$(dirname "$0")/mount-cgroups.sh" "$root/sys/fs/cgroup"
bash "$(dirname "$0")/cover-sysctls.sh" "$root"

cd "$root"
mkdir -p old
pivot_root . old
umount -l /old
rmdir /old
mount --make-rshared /
hostname "$name"

mkdir -p /run/openvswitch /var/lib/openvswitch /run/netns /etc/cni/net.d /opt/cni/bin
if [ "$new" ]; then
  rm -f /etc/cni/net.d/* /var/lib/openvswitch/* # this machine's
  cp /usr/lib/cni/* /opt/cni/bin/
fi

# share GROUP [SHARES] gives this shell and what it starts a part of the processors. As with systemd, Pods share with
# all services together, not with each process of containerd.
share() {
  local g=/sys/fs/cgroup file=cpu.weight
  [ -f "$g/cgroup.controllers" ] || g=$(dirname "$(ls "$g"/*/cpu.shares)") file=cpu.shares
  mkdir -p "$g/$1"
  [ $file = cpu.shares ] || [ "${1%/*}" = "$1" ] || echo +cpu >"$g/${1%/*}/cgroup.subtree_control"
  [ -z "${2:-}" ] || echo "$2" >"$g/$1/$file"
  echo "$BASHPID" >"$g/$1/cgroup.procs"
}

# Open vSwitch in userspace, which runs on any kernel. Its tunnels leave by its own bridges only: so the uplink is a port of one,
# and the node's address on the device of that.
open_vswitch() {
  [ -z "$new" ] || ovsdb-tool create /var/lib/openvswitch/conf.db /usr/share/openvswitch/vswitch.ovsschema
  ovsdb-server /var/lib/openvswitch/conf.db --remote=punix:/run/openvswitch/db.sock --pidfile --detach \
    -vconsole:off -vfile:off
  ovs-vsctl --no-wait init
  # It stands in for the kernel, which forwards without waiting for a processor. For each packet it asks for memory for
  # 32 at every port: with this allocator a packet costs half.
  (
    share openvswitch 10000
    export LD_PRELOAD=libtcmalloc_minimal.so.4
    exec nice -n -10 ovs-vswitchd --pidfile --detach --monitor -vconsole:off -vfile:info \
      --log-file="$node/ovs-vswitchd.log"
  )
  mac=$(cat /sys/class/net/eth0/address)
  ovs-vsctl --may-exist add-br uplink -- set bridge uplink datapath_type=netdev "other_config:hwaddr=\"$mac\"" -- \
    --may-exist add-port uplink eth0
  ovs-vsctl --may-exist add-br br-int -- set bridge br-int datapath_type=netdev fail_mode=secure protocols=OpenFlow15
  # The kernel must not answer what Open vSwitch takes from the link.
  nft 'add table netdev uplink
    add chain netdev uplink ingress { type filter hook ingress device "eth0" priority 0; policy drop; }'
  ip addr flush dev eth0
  ip addr add "$address/24" dev uplink
  ethtool -K uplink tx off >/dev/null
  ip link set uplink up
  ip route add default via "$network.254"
}

# kube_proxy serves Services where Towtank does not, beside Debian's CNI plugins. It needs the node's Pod network, which
# comes when the kubelet has made the Node; cluster.sh makes the routes.
kube_proxy() {
  local pods k=$cache/kubernetes/bin
  nft 'add table ip outside; add chain ip outside pods { type nat hook postrouting priority srcnat; }
    add rule ip outside pods ip saddr 10.10.0.0/16 ip daddr != 10.10.0.0/16 masquerade'
  until pods=$("$k/kubectl" "--kubeconfig=$state/$name.kubeconfig" get node "$name" -o 'jsonpath={.spec.podCIDR}') &&
    [ "$pods" ]; do sleep 0.5; done
  cat >/etc/cni/net.d/10-ptp.conflist <<C
{"cniVersion": "1.0.0", "name": "reference", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
C
  while true; do # it is killed on bad days
    "$k/kube-proxy" --proxy-mode=nftables --cluster-cidr=10.10.0.0/16 "--kubeconfig=$state/proxy.kubeconfig" \
      --hostname-override="$name" --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 \
      --conntrack-tcp-timeout-close-wait=0 || true
  done
}

if [ "$NETWORK" = reference ]; then (share system/kube-proxy && kube_proxy) >"$node/kube-proxy.log" 2>&1 & fi
if [ "$NETWORK-$OVS" = towtank-node ]; then open_vswitch; fi
sysctl -qw net.ipv4.ip_forward=1

cat >/run/containerd.toml <<'T'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "pause"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
T
(share system/containerd && exec containerd -c /run/containerd.toml) >"$node/containerd.log" 2>&1 &
until ctr version >/dev/null 2>&1; do sleep 0.1; done
[ -z "$new" ] || for f in "$cache"/images/*.image; do ctr -n k8s.io images import "$f" >/dev/null; done

echo "nameserver $network.200" >/run/resolv.conf
cat >/run/kubelet.yaml <<K
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: $state/ca.crt}}
authorization: {mode: Webhook}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
resolvConf: /run/resolv.conf
address: $address
oomScoreAdj: 0
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
K
(share system/kubelet && exec "$cache/kubernetes/bin/kubelet" --config=/run/kubelet.yaml \
  --kubeconfig="$state/$name.kubeconfig" --hostname-override="$name" --node-ip="$address") >"$node/kubelet.log" 2>&1 &
wait
