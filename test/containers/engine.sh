# Sets up the network and $ENGINE after each boot of a host. See node.boot in site_test.go.
mkdir -p /dev/shm /sys/fs/cgroup/workloads /etc/containers /etc/docker
mount -t tmpfs tmpfs /dev/shm
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,rw /proc/sys/net # the engines configure their bridge
ip route add default via "$GATEWAY"
touch /etc/resolv.conf

# While /run/hold exists, the creation of a container stops just before the runtime sees it. The host
# may be unable to raise its resource limits, which Podman tries.
if [ ! -e /usr/sbin/runc.real ]; then
	cp /usr/sbin/runc /usr/sbin/runc.real
	cat >/usr/sbin/runc <<-'END'
		#!/bin/sh
		case " $* " in *" create "*)
			sed -i -E 's/(NOFILE|NPROC)","hard":[0-9]{5,},"soft":[0-9]+/\1","hard":4096,"soft":4096/g' "$(echo "$*" | sed 's/.*--bundle //; s/ .*//')/config.json"
			while [ -e /run/hold ]; do touch /run/held; sleep 0.1; done ;;
		esac
		exec /usr/sbin/runc.real "$@"
	END
fi

case $ENGINE in
podman)
	echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
	printf '[storage]\ndriver="vfs"\nrunroot="/run/containers/storage"\ngraphroot="/var/lib/containers/storage"\n' >/etc/containers/storage.conf
	printf '[containers]\npids_limit=0\n[engine]\nruntime="runc"\n' >/etc/containers/containers.conf
	printf '[[registry]]\nlocation="%s"\ninsecure=true\n' "$REGISTRY" >/etc/containers/registries.conf
	;;
docker)
	cat >/etc/systemd/system/docker.service <<-END
		[Service]
		Type=notify
		KillMode=process
		Delegate=yes
		ExecStart=/usr/sbin/dockerd --host=unix:///run/lab-docker.sock --live-restore --insecure-registry=$REGISTRY --storage-driver=vfs --oom-score-adjust=0
	END
	systemctl start docker
	;;
esac
mkdir -p /root/.docker
printf '{"auths": {"%s": {"auth": "%s"}}}' "$REGISTRY" "$(printf tester:%s "$PASSWORD" | base64)" >/root/.docker/config.json
$CLI ps
