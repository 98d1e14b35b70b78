#!/bin/sh
# Process 1 of a guest. It runs /towtank/job with the port to the host as its standard input and output.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TERM=dumb
export TOWTANK_DATAPATH=system TOWTANK_PROGRAMS=/towtank GOGC=400
mkdir -p /proc /sys /dev /run /tmp /root /var
ln -s /run /var/run
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mount -t tmpfs tmp /tmp
echo towtank >/proc/sys/kernel/hostname
ip link set lo up
modprobe -a virtio_pci virtio_console openvswitch vport-geneve vport-vxlan

# Open vSwitch 3.1 starts without handler threads, and loses every upcall, in the first 10 s after a boot.
read -r up _ </proc/uptime
[ "${up%.*}" -ge 11 ] || sleep $((11 - ${up%.*}))

sh /towtank/job <>"$(echo /dev/vport*p1)" >&0
echo "guest: exit status $?"
echo o >/proc/sysrq-trigger
sleep 60 # the kernel turns the machine off meanwhile
