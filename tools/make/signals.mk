.PHONY: test-signals test-signals-short

test-signals: build ## Test node scores, missing series, database limits and a move away from a JVM heap leak
	@tools/apt-get.sh javac:default-jdk-headless
	go test -tags grpcnotrace,smoke -count=1 -timeout=20m -v ./test/signals

test-signals-short: build ## Run test-signals without the database limits and the heap leak
	@tools/apt-get.sh javac:default-jdk-headless
	go test -tags grpcnotrace,smoke -count=1 -short ./test/signals
