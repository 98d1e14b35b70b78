#!/usr/bin/env bash
# The first process in the namespaces that engine.sh creates. It enters the engine's root, and starts dockerd.
set -euo pipefail
[ $$ = 1 ] || { echo "only engine.sh may run init.sh" >&2; exit 1; }
root=${state:?}/engine
mount --bind "$root" "$root"
cd "$root"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs run
bash "$(dirname "$0")/../cluster/mount-cgroups.sh" sys/fs/cgroup
# These settings belong to the whole machine.
for dir in kernel vm fs; do mount --bind -o ro "proc/sys/$dir" "proc/sys/$dir"; done

# Privileged containers get all devices that the engine sees, so it sees only these.
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/{net,pts,shm}
cp -a --parents /dev/{null,zero,full,random,urandom,tty,net/tun,fd,stdin,stdout,stderr} .
cp -a /dev/null dev/kmsg # kubelet opens it
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mkdir -p old lib/modules var/lib/docker run/{client,mirror/debian,mirror/go}
mount --bind "$state/docker" var/lib/docker
mount --bind "$state/run" run/client
mount --bind -o ro "$state/packages/repo" run/mirror/debian
mount --bind -o ro "$(go env GOMODCACHE)/cache/download" run/mirror/go
pivot_root . old
export PATH=/usr/sbin:/usr/bin
umount -l /old
mount --make-rshared /

ip link set lo up
ip address add "${mirror:?}/32" dev lo
echo "nameserver $mirror" >/etc/resolv.conf
dnsmasq --no-resolv --no-hosts --address=/#/ # every name is unknown
busybox httpd -h /run/mirror
exec env -i "PATH=$PATH" catatonit -- dockerd --host unix:///run/client/docker.sock --dns "$mirror"
