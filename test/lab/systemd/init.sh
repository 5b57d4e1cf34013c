#!/usr/bin/env bash
# Builds a root file system and starts systemd in it. It runs as process 1 of new
# namespaces. ROOT is an empty directory. COPY, SHARE and UNITS are lists with one
# item per line; see Options in systemd.go.
set -euo pipefail
[ $$ = 1 ]
IFS=$'\n'

mount -n -t tmpfs -o mode=755 tmpfs "$ROOT"
cd "$ROOT"
mkdir -p usr etc/systemd/system dev proc sys root run var/{log,lib} old .upper .work
mkdir -m 1777 tmp var/tmp
ln -s usr/{bin,sbin,lib,lib64} .
ln -s ../run var/run
mount -n -t overlay -o lowerdir=/usr,upperdir=.upper,workdir=.work overlay usr
mount -n -t tmpfs -o mode=755 tmpfs run
mount -n -t proc proc proc
mount -n --bind -o ro proc/sys proc/sys
mount -n -t sysfs -o ro sysfs sys
mount -n -t cgroup2 cgroup2 sys/fs/cgroup
mount -n -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev/
cp -a /etc/{passwd,group,alternatives} etc/
echo '127.0.0.1 localhost' >etc/hosts
for path in $COPY; do cp -a --parents "$path" .; done
for path in $SHARE; do
	mkdir -p ".$path"
	mount -n --bind "$path" ".$path"
done

mount -n -t tmpfs -o mode=755 tmpfs usr/lib/systemd/system
mount -n -t tmpfs -o mode=755 tmpfs usr/lib/systemd/system-generators
for unit in {dbus,systemd-journald}.{service,socket} $UNITS; do
	cp "/usr/lib/systemd/system/$unit" usr/lib/systemd/system/
done
for target in sysinit basic shutdown network network-online; do
	echo '[Unit]' >"etc/systemd/system/$target.target"
done
printf '[Unit]\nWants=dbus.service systemd-journald.service\n' >etc/systemd/system/multi-user.target
printf '[Journal]\nReadKMsg=no\nAudit=\n' >etc/systemd/journald.conf
systemd-id128 new >etc/machine-id

pivot_root . old
umount -n -l /old
exec setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio \
	env -i container=forestall-test /lib/systemd/systemd --unit=multi-user.target
