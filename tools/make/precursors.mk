.PHONY: test-precursors test-precursors-short

PRECURSORS := go test -tags grpcnotrace,smoke -count=1 -parallel 16 -timeout 30m -v

test-precursors: build ## Test that disk, kernel and NIC faults, error logs and latency each move a group (root)
	@tools/apt-get.sh ip:iproute2 /usr/sbin/mkfs.ext4:e2fsprogs
	$(PRECURSORS) ./test/precursors

test-precursors-short: build ## Run test-precursors without the symptoms that must last for minutes
	@tools/apt-get.sh ip:iproute2 /usr/sbin/mkfs.ext4:e2fsprogs
	$(PRECURSORS) -short ./test/precursors
