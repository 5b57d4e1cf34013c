# The tests and checks that CI runs. docs/dev/testing.md describes them.
.PHONY: test test-units test-demo test-simulated-sample
.PHONY: check check-more check-deps check-simulated check-race check-dev check-smoke check-hosts

# Property tests use this seed. RAPID_SEED=0 draws new cases.
test check-more: export RAPID_SEED ?= 1

# run-built is like run, but does not build the programs again.
run-built = $(call run,$1,--assume-old=build)

# Installing mostly waits for the network and the disk, so the compiler runs meanwhile. Its errors are left to build.
# Simulated time does not depend on the CPU, so those tests use what the others leave.
# .ci/run installs more with DEPS, and uses the demo's idle CPU time for BESIDE.
DEPS ?= deps
test: ## Install the test dependencies, then test every package and one move end to end
	@tools/beside.sh 'go list -export $(PROGRAMS) >/dev/null 2>&1 || true' '$(call run,$(DEPS) $(UI))'
	@$(call run,build)
	@tools/beside.sh '$(call run,test-simulated-sample $(BESIDE))' '$(call run-built,test-units test-demo)'

# The longest packages start first, so that none of them runs alone at the end. GOGC saves a fifth of
# the simulations' CPU time.
LONGEST := ./drivers/postgres ./drivers/mysql ./drivers/redis ./cmd/forestall/analysis/simulator
test-units: ## Run the tests of every package except sim/bubble
	@GOGC=400 go test -vet=off -tags grpcnotrace,ec2 -p 3 -timeout 25m $(LONGEST) $$(go list ./... | grep -vxFf <(go list $(LONGEST) ./sim/bubble)) | \
		{ grep --line-buffered -v 'no test files' || true; }

test-demo: build
	@$(MAKE) smoke SMOKE=-run=DemoMovesBeforeTheCrash

# The files of sim/bubble that `make test` runs. `make check` runs all the others.
SAMPLE := access alerts forecast holds move ondemand requests sync
test-simulated-sample:
	@tools/simulated.sh only $(SAMPLE)
check-simulated: ## Run the simulated clusters that make test leaves out: leader loss, federation, rollouts and more
	@tools/simulated.sh except $(SAMPLE)

check: ## Run everything that CI runs: make test, the linters and the safety suites
	@CI="$${CI-}" .ci/run

check-more: export SIM := 20s
check-more: export SEED := 1
check-more: ## Run what make check adds to make test
	@$(call run,check-deps build)
	@tools/beside.sh '$(call run-built,compat site lint lint-ui sim check-simulated compile-race)' '$(call run,check-dev check-smoke check-hosts check-race)'

# The suites that need root fail without it in CI, and are left out elsewhere.
ROOT_SUITES := $(if $(filter 0,$(shell id -u))$(filter-out false 0,$(CI)),jepsen-short test-field-short test-mysql-short test-existing-short test-programs-short test-partial-faults-short)

# Suites that run side by side cannot install packages, because apt allows one process at a time.
check-deps: deps deps-site ui/node_modules/.stamp test/smoke/testdata/grpc-js/node_modules/.stamp $(if $(ROOT_SUITES),deps-existing deps-field deps-programs deps-partial-faults)
	@tools/apt-get.sh chromium:chromium
	@$(if $(ROOT_SUITES),,echo 'not root: leaving out jepsen-short, test-field-short, test-mysql-short, test-existing-short, test-programs-short and test-partial-faults-short')

# The race detector recompiles all dependencies, so CI uses it only on small, highly concurrent
# packages. Run `make race` after changing locking and before a release.
WATCHED := ./agent/act ./agent/guardian ./agent/lease ./internal/testkit/memnet ./routing/... ./server/evidence ./server/lease
.PHONY: compile-race
compile-race: # fills the build cache while other suites wait
	CGO_ENABLED=1 go list -race -export -test $(WATCHED) >/dev/null
check-race:
	CGO_ENABLED=1 go test -race -vet=off $(WATCHED)

# The scenario uses both cores, so no other suite in real time runs beside it. check-long adds a second one.
check-dev:
	@$(MAKE) smoke SMOKE=-run=DevRunsScenariosHeadless

# The smoke tests allow no timeout, so they do not run beside check-hosts. Its PostgreSQL backends each
# have a session, which gets as much CPU time as a whole test cluster (see autogroup in sched(7)).
check-smoke: compile-grpcurl
	+@$(call run,smoke)
check-smoke: export SMOKE := -parallel 3 -skip='DevRunsScenariosHeadless|DemoMovesBeforeTheCrash'

# TestAPIGuide would otherwise compile it beside the rollouts, and make their requests time out.
.PHONY: compile-grpcurl
compile-grpcurl:
	go -C tools/grpcurl tool -n grpcurl >/dev/null

# Each of these suites mostly waits, and leaves about three quarters of two cores idle.
.PHONY: check-hosts-ui check-hosts-root
check-hosts:
	+@$(MAKE) --jobs=2 check-hosts-ui check-hosts-root
check-hosts-ui:
	+@$(call run-built,test-ui)
check-hosts-root:
	+@$(call run-built,$(ROOT_SUITES))
