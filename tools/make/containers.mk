.PHONY: deps-containers test-containers jepsen-containers

CONTAINERS := go test -vet=off -tags grpcnotrace,smoke -count=1 -v -timeout 60m -parallel 4 ./test/containers

deps-containers: deps-existing
	@tools/apt-get.sh podman:podman runc:runc busybox:busybox-static pgrep:procps /usr/sbin/iptables:iptables /usr/lib/cni/bridge:containernetworking-plugins
	@tools/unstarted.sh /usr/sbin/dockerd:docker.io:docker /usr/bin/containerd:containerd:containerd /usr/bin/docker-registry:docker-registry:docker-registry

test-containers: deps-containers build ## Run, move and roll out images with Docker, Podman and a registry; follow the containers guide (root, 8 minutes)
	$(CONTAINERS) -skip SecondWriter

jepsen-containers: deps-containers build ## Fence a single-writer container while its daemon freezes and restarts, for ROUNDS rounds (root)
	$(CONTAINERS) -run SecondWriter -seed $(SEED) -rounds $(ROUNDS)
