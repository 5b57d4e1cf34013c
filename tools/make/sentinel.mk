.PHONY: test-sentinel

test-sentinel: build ## Move a Redis pair from Sentinel, switch over and fail over while go-redis and redis-py write
	@/usr/bin/python3 -c 'import redis' 2>/dev/null || tools/apt-get.sh python3-redis:python3-redis
	FORESTALL_TEST_SENTINEL=1 go test -tags grpcnotrace,smoke -count=1 -v -run '^TestMoveFromSentinel' ./test/smoke
