.PHONY: deps-programs test-programs test-programs-short

deps-programs:
	@tools/apt-get.sh /lib/systemd/systemd:systemd dbus-daemon:dbus ip:iproute2 pgrep:procps /usr/bin/gunicorn:gunicorn /usr/bin/npm:npm \
		/usr/bin/javac:default-jdk-headless podman:podman runc:runc busybox:busybox-static

test-programs: ## Start, reload, replace and drain gunicorn, npm start, a shell wrapper, a JVM and a container (root)
test-programs-short: ## Run only the multi-writer groups of test-programs, without the node drains
test-programs test-programs-short: deps-programs build
	go test -vet=off -tags grpcnotrace,smoke -count=1 -v -timeout 30m $(if $(filter %-short,$@),-short -run MultiWriters) ./test/programs
