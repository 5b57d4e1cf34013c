.PHONY: deps-partial-faults test-partial-faults test-partial-faults-short

# It runs one cell per core. With more, the cells starve each other's agents, which is a fault that none of them has injected.
PARTIAL_TEST = go test -vet=off -tags grpcnotrace,smoke -count=1 -v -timeout 2h ./test/partialfaults

deps-partial-faults: deps
	@tools/apt-get.sh gunicorn:gunicorn mkfs.ext4:e2fsprogs ip:iproute2

test-partial-faults: deps-partial-faults deps-existing deps-vm-short build ## Run the matrix of real workloads and partial faults (root, an hour on 2 cores; RUN selects tests)
	@tools/apt-get.sh /usr/sbin/nft:nftables
	$(PARTIAL_TEST) -run='$(RUN)'

test-partial-faults-short: deps-partial-faults build ## Run two cells of that matrix, which change each week (root; WEEK repeats a choice)
	$(PARTIAL_TEST) -run=TestMatrix -sample 2 -seed $(or $(WEEK),$(shell date +%G%V))
