# Generated fleets on real servers and agents, in simulated time.

# Each scenario is a process on one core, which is the cheapest way to run simulated time.
JOBS ?= $(shell nproc)
.PHONY: sim-fleets
sim-fleets: ## Check availability in SCENARIOS (1000) generated fleets, starting at SEED, with JOBS processes
	@go test -c -o bin/bubble.test ./sim/bubble
	@echo "$(SCENARIOS) scenarios from seed $(SEED)"
	@cd sim/bubble && seq $(SEED) $$(($(SEED) + $(SCENARIOS) - 1)) | \
		GOMAXPROCS=1 GOGC=400 xargs -P $(JOBS) -I{} sh -c 'out=$$(../../bin/bubble.test -test.run "^TestGeneratedFleets$$" -fleet.seed {} -fleet.scenarios 1 2>&1) && echo "seed {} passed" || printf "%s\nseed {} failed\n" "$$out"' | \
		{ n=0 passed=0; while IFS= read -r line; do \
			case $$line in "seed "*" passed") passed=$$((passed + 1));; "seed "*" failed") echo "$$line";; *) printf '%s\n' "$$line"; continue;; esac; \
			n=$$((n + 1)); if [ $$((n % 20)) = 0 ] || [ $$n = $(SCENARIOS) ]; then echo "$$n of $(SCENARIOS) scenarios run, $$((n - passed)) failed"; fi; \
		done; [ $$passed = $(SCENARIOS) ]; }

.PHONY: sim-harm
sim-harm: ## Compare auto with observe and an operator's actions in SCENARIOS (1000) generated incidents, starting at SEED, with JOBS processes
	@go test -vet=off -c -o bin/bubble.test ./sim/bubble
	@tools/incidents.sh bin/bubble.test $(SEED) $(SCENARIOS) $(JOBS)

.PHONY: bench-recovery
bench-recovery: ## Measure the simulated time until GROUP_COUNT (200) groups serve after the loss of their environment
	@go test ./sim/bubble -count=1 -v -run '^TestEnvironmentLossBenchmark$$' -fleet.groups $(or $(GROUP_COUNT),200) | grep -v '^=== '
