.PHONY: bench-scale bench-gossip bench-pass bench-writes soak bin/bench-scale

# The agents listen on loopback addresses. As root, they get a network namespace of their own.
ISOLATED = $(if $(filter 0,$(shell id -u)),unshare --net sh -c 'ip link set lo up; exec "$$@"' sh)

bin/bench-scale: build
	go build -o $@ ./bench/scale

bench-scale: bin/bench-scale ## Measure three servers with 400, 800 and 1,000 agents (BENCH='-agents 100')
	$(ISOLATED) bin/bench-scale $(BENCH)

soak: bin/bench-scale ## Run 12 agents with churn for an hour; fail unless the resource use is flat
	$(ISOLATED) bin/bench-scale -agents 12 -soak 1h $(BENCH)

bench-gossip: ## Measure one serf member among MEMBERS (5000) simulated ones; REAL=N runs N real members
	$(if $(REAL),GOGC=200) go test -count=1 -cpu 1 -v -timeout 0 -run '^$(if $(REAL),TestLargePool,TestMemberOfSimulatedPool)$$' ./internal/net/gossip -members $(or $(REAL),$(MEMBERS),5000)

bench-pass: ## Measure a reconcile pass after one change, with up to 10,000 nodes
	go test -run '^$$' -bench PassAfterOneChange -benchtime 200x ./server/internal/agentlink

bench-writes: build ## Compare API writes with etcd from conda-forge (needs micromamba)
	@test -x ~/.cache/forestall/etcd/bin/etcd || micromamba create -q -y -p ~/.cache/forestall/etcd --override-channels -c conda-forge etcd
	go run ./bench commit -to leader -etcd ~/.cache/forestall/etcd/bin/etcd $(BENCH)
