.PHONY: test-redis

test-redis: build ## Check that a Redis group keeps its data through power cuts and leader changes (needs root)
	@tools/apt-get.sh ip:iproute2 mkfs.ext4:e2fsprogs
	go test -vet=off -tags grpcnotrace,smoke -count=1 -v -timeout 20m -run='$(RUN)' ./jepsen-style-tests/redis
