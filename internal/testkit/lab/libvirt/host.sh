#!/usr/bin/env bash
# Usage: host.sh STATE NAME NUMBER
# Runs as process 1 of a libvirt host, in new mount, network, PID and UTS namespaces.
set -euo pipefail
state=$1
rm -rf "$state/run"
mkdir -p "$state"/{run,etc/{libvirt,pki},var/{lib/libvirt/images,log/libvirt/qemu,cache},dev/{pts,net,shm}}
hostname "$2"
# Debian's libvirt expects this account, but libvirt-daemon does not create it.
printf 'root:x:0:0::/:\nlibvirt-qemu:x:64055:64055::/:\nsshd:x:100:100::/:\n' >"$state/etc/passwd"
printf 'root:x:0:\nlibvirt-qemu:x:64055:\n' >"$state/etc/group"
printf '127.0.0.1 localhost\n192.0.2.%s %s\n' "$3" "$2" >"$state/etc/hosts"
cat >"$state/etc/libvirt/libvirtd.conf" <<CONF
host_uuid = "00000000-0000-4000-8000-00000000000$3"
auth_unix_rw = "none"
auth_unix_ro = "none"
listen_tls = 0
listen_tcp = 1
listen_addr = "192.0.2.$3"
auth_tcp = "none"
CONF
cat >"$state/etc/libvirt/qemu.conf" <<CONF
user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
swtpm_user = "root"
swtpm_group = "root"
CONF
# virt-install reads the USB device names from there.
[ ! -d /var/lib/usbutils ] || cp -r /var/lib/usbutils "$state/var/lib"
# Without /dev/kvm, libvirt does not probe it, which can take a minute in a sandbox.
for node in null zero random urandom net/tun; do
	touch "$state/dev/$node"
	mount -n --bind "/dev/$node" "$state/dev/$node"
done
# An overlay, because a bind mount on /etc/passwd disappears when the machine adds a user.
mount -n -t overlay etc -o "lowerdir=$state/etc:/etc" /etc
for path in etc/{libvirt,pki} var/{lib,log,cache} dev run; do
	mount -n --rbind "$state/$path" "/$path"
done
# The shell reaps QEMU processes and restarts a killed daemon.
while :; do libvirtd --listen || sleep 1; done
