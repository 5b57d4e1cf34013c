.PHONY: test-sentinel

NODE_REDIS := test/smoke/testdata/node-redis

test-sentinel: build $(NODE_REDIS)/node_modules/.stamp ## Move a Redis pair from Sentinel, switch over and fail over under go-redis, redis-py and node-redis
	@/usr/bin/python3 -c 'import redis' 2>/dev/null || tools/apt-get.sh python3-redis:python3-redis
	FORESTALL_TEST_SENTINEL=1 go test -tags grpcnotrace,smoke -count=1 -v -run '^TestMoveFromSentinel' ./test/smoke
