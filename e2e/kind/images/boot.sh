#!/bin/bash
# Starts a node with kind's entrypoint, after protecting the sysctls that belong to the whole machine.
set -euo pipefail
for dir in kernel vm fs; do mount --bind -o ro "/proc/sys/$dir" "/proc/sys/$dir"; done
bash /kind/cover-sysctls.sh
sysctl -qw net.ipv4.ip_forward=1
sysctl -qp /etc/sysctl.d/10-network-*.conf # kind's
# With cgroup v1, systemd would also mount the v2 hierarchy. The engine has no group there, so all nodes would share the
# machine's root group.
exec /usr/local/bin/entrypoint /sbin/init systemd.legacy_systemd_cgroup_controller=1
