.PHONY: demo-site bench-site bin/forestall-site

bin/forestall-site: build
	@tools/postgres.sh
	@tools/apt-get.sh ip:iproute2 mkfs.ext4:e2fsprogs
	go build -o $@ ./jepsen-style-tests/site

demo-site: bin/forestall-site ## Demonstrate the loss and return of an environment with 23 groups under load (root)
	$<

bench-site: bin/forestall-site ## Compare the failover time of 23 groups with that of one, over ROUNDS rounds (root)
	$< -compare $(ROUNDS)
