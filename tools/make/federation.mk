.PHONY: demo-federation jepsen-federation jepsen-federation-short sim-federation bin/forestall-federation
bin/forestall-federation: build
	go build -o $@ ./jepsen-style-tests/federation

demo-federation: bin/forestall-federation ## Demonstrate a predicted move, the loss of a datacenter, its return and a failback (root)
	$< -rounds predicted-move,site-loss,failback

jepsen-federation: bin/forestall-federation ## Inject site and WAN faults into two datacenters and check client histories (root)
	$< -seed $(SEED)

jepsen-federation-short: bin/forestall-federation ## Federate two datacenters with PostgreSQL and lose the witness (root)
	$< -rounds witness-loss

sim-federation: ## Run every site and WAN fault in virtual time for SEEDS (4) seeds, and measure the idle WAN traffic
	go test ./sim/bubble -count=1 -timeout 0 -v -run Federation -site-seeds $(or $(SEEDS),4)
