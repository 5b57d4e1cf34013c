#!/bin/bash
# Prepares a test host. $1 is this directory, and $2 has the built programs.
set -euo pipefail
mkdir -p /srv /dev/shm /etc/containers /image/{bin,www/cgi-bin} /sys/fs/cgroup/{a,b}
ip link set lo up
for i in 1 2 3 4; do ip address add "10.0.0.$i/32" dev lo; done

cp -r "$1" /srv/app
javac -J-XX:TieredStopAtLevel=1 /srv/app/Server.java
echo update-notifier=false >/srv/app/.npmrc

mount -t tmpfs tmpfs /dev/shm
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
cat >/etc/containers/storage.conf <<END
[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
cat >/etc/containers/containers.conf <<END
[containers]
pids_limit = 0
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
runtime = "runc"
END

cp --parents /bin/busybox $(ldd /bin/busybox 2>/dev/null | grep -o '/[^ ]*') /image
for name in sh httpd mktemp sleep; do ln -s busybox "/image/bin/$name"; done
cp /srv/app/entrypoint.sh /image
install /dev/fd/0 /image/www/cgi-bin/index.cgi <<'END'
#!/bin/sh
sleep 0.2
printf 'Content-Type: text/plain\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok'
END
tar -C /image -c . | podman import --change 'ENTRYPOINT ["/entrypoint.sh"]' - localhost/web
