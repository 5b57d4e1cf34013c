# One flag set for development, CI and releases: what is tested is what ships,
# and every step after the first finds its packages compiled in Go's cache.
# Without the tag gRPC brings html/template, which may call any method by its name:
# all methods of all types stay in, a fifth of each program.
SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS   += --no-print-directory

export GOFLAGS     += -trimpath -buildvcs=false -tags=grpcnotrace
export CGO_ENABLED ?= 0

# The version holds no date and no path, so one commit always links to the same
# bytes; only these programs are stamped, so a commit relinks, not recompiles.
VERSION := $(shell git describe --tags --always --dirty --match 'v*' 2>/dev/null || echo devel)
COMMIT  := $(shell git rev-parse --verify HEAD 2>/dev/null)
MODULE  := github.com/forestall/forestall
LDFLAGS := -X $(MODULE)/internal/version.version=$(VERSION) -X $(MODULE)/internal/version.commit=$(COMMIT)

FUZZTIME ?= 10s
FLIPS    ?= 2000
ROUNDS   ?= 1
BUF      := tools/node_modules/.bin/buf
LINT     := go tool -modfile=tools/lint/go.mod
# What `make generate` writes. Nothing else lives under these patterns.
GENERATED := api/forestallpb/*.pb.go api/forestallpb/*.pb.gw.go api/openapi/openapi.json server/fsm/wire/*.pb.go
# What they were made of, and what came of it: one line of sha256sum each.
SUMS      := sha256sum api/proto/forestall/v1/*.proto server/fsm/wire/*.proto buf*.yaml tools/go.sum tools/package-lock.json tools/protoc-gen-openapi/*.go $(GENERATED) | LC_ALL=C sort -k 2

STEPS := deps generate-check build lint check-tests compat smoke sim $(if $(filter 0,$(shell id -u)),test-field-short jepsen-short)
LONG  := deps build race fuzz bitrot mutants sim storm replay upgrade-test clients smoke test-field jepsen

.PHONY: check-long fuzz-short wire-corpus upgrade-test jepsen jepsen-short sim sim-tell help deps bench-deps build test race check-tests fuzz lint generate generate-check smoke clients demo demo-db bench-failover check
.DEFAULT_GOAL := help

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: tools/node_modules/.stamp ## Install what building and testing need; safe to repeat, asks nothing
	@go version | awk '{ split(substr($$3, 3), v, "."); exit !(v[1] > 1 || v[2] >= 26) }' || \
		{ echo "deps: $$(go version): install Go 1.26 or newer" >&2; exit 1; }
	@tools/postgres.sh
	@tools/unstarted.sh /usr/bin/redis-server:redis-server:redis-server /usr/sbin/haproxy:haproxy:haproxy /usr/bin/prometheus:prometheus:prometheus /usr/sbin/named:bind9:named
	@tools/apt-get.sh dig:bind9-dnsutils /usr/lib/nagios/plugins/check_tcp:monitoring-plugins-basic
	go mod download

bench-deps: ## Install what bench-failover compares with; starts no service
	@bench/db/deps.sh

tools/node_modules/.stamp: tools/package-lock.json
	@tools/apt-get.sh node:nodejs npm:npm cc:gcc git:git
	cd tools && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

build: ## Build the programs, and the workloads of the demos, into bin/
	go build -ldflags '$(LDFLAGS)' -o bin/forestall-server ./cmd/server
	go build -ldflags '$(LDFLAGS)' -o bin/forestall-agent ./cmd/agent
	go build -ldflags '$(LDFLAGS)' -o bin/forestall ./cmd/forestall
	go build -ldflags '$(LDFLAGS)' -o bin/shop ./examples/shop
	go build -ldflags '$(LDFLAGS)' -o bin/ledger ./examples/ledger

test: ## Run every test
	go test ./...

race: ## Run every test under the race detector
	CGO_ENABLED=1 go test -race ./...

.PHONY: bitrot
bitrot: ## Flip FLIPS (2000) bits in each kind of data that servers and agents keep: none may go unnoticed
	@FORESTALL_FLIPS=$(FLIPS) go test -count=1 -v -timeout 0 -run FlippedBit $$(git grep -l --untracked '/internal/bitrot"' -- '*_test.go' | xargs -n1 dirname | sort -u | sed 's,^,./,') | \
		awk '{ print } /[0-9] found +[0-9]+ without effect/ { found += $$(NF-4); none += $$(NF-2) } END { print found + none " bits flipped: " found " found, " none " without effect" }'

# The race detector compiles all that a package imports once more: here it watches
# where goroutines of ours share most and little is imported, and `make race`, before
# a release and after each change of who locks what, all the rest.
WATCHED := ./agent/act ./agent/guardian ./agent/lease ./internal/memnet ./routing/... ./server/evidence ./server/lease
check-tests: ## Run every test, some of them under the race detector
	CGO_ENABLED=1 go test -race -vet=off $(WATCHED)
	go test -vet=off $$(go list ./... | grep -vxFf <(go list $(WATCHED)))

# Asks only packages that have a fuzz target, so that the rest is not compiled.
fuzz: ## Run each fuzz target for FUZZTIME (10s)
	@dirs=$$({ git grep -l --untracked '^func Fuzz' -- '*_test.go' || true; } | xargs -r -n1 dirname | sort -u); \
	for dir in $$dirs; do \
		targets=$$(go test -list '^Fuzz' "./$$dir" | { grep '^Fuzz' || true; }); \
		for target in $$targets; do \
			go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) "./$$dir"; \
		done; \
	done

# Fuzzing compiles all that a package imports once more, which takes longer than the
# fuzzing: plain `go test` runs each target over what was ever found (testdata/fuzz).
fuzz-short: ## The same for 2 s each
	@$(MAKE) fuzz FUZZTIME=2s

wire-corpus: ## Keep what this build writes for others to read, so that every later one reads it
	go test -count=1 -run 'OfEvery(Version|Release)' ./server/fsm ./agent/guardian ./api/convert -write-corpus

# FROM is the release that this tree must stay compatible with.
FROM ?= 9d2153f
.PHONY: compat
compat: build tools/node_modules/.stamp ## Check that the APIs, names and stored data of release FROM still work
	tools/with-release.sh $(FROM) go test -tags smoke -count=1 -p 1 -run '^TestReleased' ./test/compat ./test/smoke

upgrade-test: build ## Test a rolling upgrade from release FROM, and a rollback, under load
	tools/with-release.sh $(FROM) go test -tags smoke -count=1 -v -run UpgradeThereAndBack ./test/smoke

.PHONY: test-versions
test-versions: deps ## Test PostgreSQL 16 to 18, Redis 8 and Valkey from conda-forge (needs micromamba)
	tools/versions.sh $(VERSIONS)

# Prints what was covered. A story that goes wrong is made short and printed as a file
# for sim/testdata; SEED=N begins elsewhere, and `make sim-tell SEED=N` tells one.
SIM ?= 5m
SEED ?= $(shell date +%s)
sim: ## Explore what can befall a cluster for SIM (5m), in fake time
	GOGC=800 go test ./sim -count=1 -v -timeout 0 -run NothingThatMustNeverBe -sim.for $(SIM) -sim.seed $(SEED)

# Prints what was covered, and how to try a seed again that went wrong.
STORM ?= 2m
.PHONY: storm
storm: ## Let faults loose on clusters of real servers for STORM (2m), in fake time
	go test ./sim/bubble -count=1 -v -timeout 0 -run '^TestStorm$$' -storm.for $(STORM) -storm.seed $(SEED)

# The same each time. SEARCH=100 tries a hundred RUNTIMEs from there until one fails;
# STORY=-tell prints every line.
RUNTIME ?= 1
SEARCH  ?= 1
.PHONY: replay
replay: ## Run real servers through the faults of SEED, in the order of RUNTIME, and print the trace's hash
	@GOOS=wasip1 GOARCH=wasm go test -c -tags nacl -o bin/replay.wasm ./sim/replay
	@go build -modfile=tools/wazero/go.mod -tags wazero -o bin/replay ./sim/replay/wasi
	@bin/replay -runtime $(RUNTIME) -search $(SEARCH) bin/replay.wasm -test.run TestStory -seed $(SEED) $(STORY)

sim-tell: ## Tell the story of SEED, line by line
	@go test ./sim -count=1 -v -run NothingThatMustNeverBe -sim.tell -sim.seed $(SEED)

# DATA holds labelled sets, JUDGE the program that judges scores by their labels: neither is ours.
DATA  ?= ../shared/data
JUDGE ?= ../shared/eval
.PHONY: train eval eval-floor eval-carried
train: build ## Learn the model that ships from the labelled sets in DATA
	bin/forestall backtest --data $(DATA) --train --model scoring/consolidate/learned.json.gz
eval: build ## Score the labelled sets in DATA by that model, and have JUDGE print what the scores are worth
	@test -d $(DATA) && test -d $(JUDGE) || { echo "eval: DATA=$(DATA) and JUDGE=$(JUDGE) must be there"; exit 1; }
	bin/forestall backtest --data $(DATA) --out bin/scores
	@cd $(JUDGE) && go build -o $(CURDIR)/bin/judge .
	bin/judge -data $(DATA) -scores bin/scores -out bin/eval.json
eval-floor: eval ## Fail where a figure fell below its floor (sim/backtest/testdata/floor.json)
	EVAL=$(CURDIR)/bin/eval.json go test -count=1 -v -run Floor ./sim/backtest
eval-carried: ## After eval: judge each fifth of the series at the threshold that was best on the others
	EVAL=$(CURDIR)/bin/eval.json DATA=$(abspath $(DATA)) go test -count=1 -v -run CarriedOver ./sim/backtest
.PHONY: ablation
ablation: build ## Say what each part of the model adds on the labelled sets in DATA
	bin/forestall backtest ablation --data $(DATA)

# Goes on where it stopped: make mutants MUTANTS='-for 3m'. Those that are made from
# the source: MUTANTS='-generated -for 10m -seed 2'.
.PHONY: mutants
mutants: ## Plant bugs in what decides, and say which test sees each
	go run ./test/mutants $(or $(MUTANTS),-doc docs/mutants.md)

lint: tools/node_modules/.stamp ## Check Go and .proto files: vet, staticcheck, gofumpt, buf lint
	go vet -tags smoke ./...
	GOGC=400 $(LINT) staticcheck -tags smoke $$(go list -tags smoke ./... | grep -v /api/forestallpb)
	@unformatted=$$($(LINT) gofumpt -l *.go $$(ls -d */ | grep -v "^bin/")); \
	if [ -n "$$unformatted" ]; then \
		echo "lint: run '$(LINT) gofumpt -w' on:"; echo "$$unformatted"; exit 1; \
	fi
	$(BUF) lint

generate: tools/node_modules/.stamp ## Write the code and the OpenAPI document of the .proto files
	$(BUF) build # a .proto that does not compile must not cost us the code
	rm -f $(GENERATED)
	$(BUF) generate
	$(SUMS) > tools/generated.sum

generate-check: ## Fail if the generated files are not those of the .proto files
	@$(SUMS) | diff tools/generated.sum - || { echo "generate-check: these changed since the last 'make generate': run it, and commit what it wrote"; exit 1; }

smoke: ## Run the built programs end to end (needs build)
	go test -tags smoke -count=1 ./test/smoke/...

# Each run tells its seed, which does the same harm in the same order again; NEMESIS
# names some kinds of harm, with commas: `bin/forestall-jepsen -h` lists them.
jepsen: bin/ahead
jepsen jepsen-short: build
	go build -o bin/forestall-jepsen ./jepsen-style-tests
	bin/forestall-jepsen -seed $(SEED) -duration $(DURATION) -nemesis '$(NEMESIS)'
jepsen: DURATION ?= 2h
jepsen: ## Do the built programs harm on hosts of their own for DURATION (2h), and judge what clients were told (root)
jepsen-short: DURATION ?= 2m
jepsen-short: NEMESIS ?= leader-kill,leader-cut-off,disk-hung,power-lost,environment-cut-off,postgres-kill,agent-kill,node-lost,standby-stall,node-unreachable
jepsen-short: ## The same for 2 minutes, with a few kinds of harm

# All hosts have the machine's clock: these programs have a time.Now that is an hour ahead.
.PHONY: bin/ahead
bin/ahead:
	@mkdir -p $@
	@sed 's/^\tsec, nsec, mono := runtimeNow()$$/&\n\tsec += 3600/' $$(go env GOROOT)/src/time/time.go > $@/time.go
	@grep -q 'sec += 3600' $@/time.go
	@echo "{\"Replace\": {\"$$(go env GOROOT)/src/time/time.go\": \"$@/time.go\"}}" > $@/overlay.json
	go build -overlay $@/overlay.json -o $@/forestall-server ./cmd/server
	go build -overlay $@/overlay.json -o $@/forestall-agent ./cmd/agent

.PHONY: test-field test-field-short
test-field: ## Follow the install guide, adopt a Debian PostgreSQL pair, then move it and lose a host under load (root)
test-field-short: ## The same with a manual switchover instead of the predicted move
test-field test-field-short: build
	@tools/postgres.sh
	@tools/apt-get.sh ip:iproute2 mkfs.ext4:e2fsprogs
	go test -tags grpcnotrace,smoke -count=1 -v -timeout 30m $(if $(filter %-short,$@),-short) ./jepsen-style-tests/field

clients: build ## Move a PostgreSQL under pgbench, pgx, psql, PgBouncer and HAProxy, and count what they notice
	@tools/unstarted.sh /usr/sbin/pgbouncer:pgbouncer:pgbouncer
	CLIENTS=1 go test -tags smoke -count=1 -v -run WhatClientsNotice ./test/smoke

demo: build ## Start a throw-away cluster with a workload on this machine
	bin/forestall dev

demo-db: build ## The same for a PostgreSQL that moves before its disk is full, by hand, and when it is killed or stopped (root)
	bin/forestall dev --kit examples/ledger --scenario all

.PHONY: demo-traffic
demo-traffic: build ## Put gray faults to five instances with adaptive weights, and to five with fixed ones, then a slower release; draws bin/traffic.svg and bin/release.svg
	go run ./bench traffic

# In a network name space of its own, as root also with a virtual IP address. BENCH='-turns 3 -changes 20' is quicker.
.PHONY: bench-routing
bench-routing: build ## Put the same load on the agents' router and on an HAProxy, and time how soon each follows a route
	go build -o bin/bench ./bench
	@if [ "$$(id -u)" = 0 ]; then \
		unshare --net sh -c 'ip link set lo up; ip tuntap add lan0 mode tap; ip link set lan0 up; exec "$$@"' sh bin/bench routing -interface lan0 $(BENCH); \
	else bin/bench routing $(BENCH); fi

.PHONY: bench-balance
bench-balance: ## Compare who takes work from an endpoint that is ill: Forestall, round robin, least request, two choices, Envoy
	go test -count=1 -v -run GrayFaults ./routing/balance

# Root, for the faults that need it; else the others. Takes a minute for each fault,
# and as much longer as SPEEDS says. Series of other seeds and speeds are added, and
# with KIT=examples/ledger FAULTS=db-disk-fill,db-sync-slow those of a PostgreSQL.
SPEEDS ?= 30s,90s
FAULTS ?= all
KIT    ?= examples/shop
.PHONY: faultlab
faultlab: build ## Injure real processes in each way that is known, at SPEEDS (30s,90s), see who is moved in time, and keep what was measured in bin/faultlab
	bin/forestall dev --kit $(KIT) --scenario $(FAULTS) --over $(SPEEDS) --record bin/faultlab --seed $(SEED)

# The table goes to the terminal; the histories, and a line of JSON for each
# contender and fault, to bin/bench-failover. Takes 15 minutes a round, nearly all
# of it Patroni's timers; BENCH='-contenders forestall-fast' takes three.
bench-failover: build bench-deps ## Fail and move a PostgreSQL under Forestall and under Patroni, ROUNDS times (1; 20 to quote)
	@mkdir -p bin/bench-failover
	go run ./bench db -rounds $(ROUNDS) -out bin/bench-failover $(BENCH) > bin/bench-failover/results.jsonl

.PHONY: demo-rollout
demo-rollout: build ## Roll out a good release of a service under load, and a bad one, which is caught at 5 %; two minutes, no root
	go test -tags smoke -count=1 -v -run '^TestRollout$$' ./test/smoke

.PHONY: bench-canary
bench-canary: ## Judge ROLLOUTS (10000) simulated rollouts of each kind, as we do and as Kayenta and Flagger say they do
	@go test ./scoring/canary -count=1 -timeout 0 -v -run '^TestTable$$' -rollouts $(or $(ROLLOUTS),10000) | grep -v '^=== '

# Its detectors run; Debian's Netdata has none, and node_exporter only collects.
.PHONY: bench-agent
bench-agent: build ## Print what an agent costs its host, beside Netdata and node_exporter at the same time
	@tools/unstarted.sh /usr/sbin/netdata:netdata-core:netdata /usr/bin/prometheus-node-exporter:prometheus-node-exporter:prometheus-node-exporter
	@go run ./bench agent -seconds 60 > bin/bench-agent.json

# What detectors may cost, on whatever else this machine does meanwhile.
.PHONY: bench-scoring
bench-scoring: ## Print what the agent's detectors cost for each sample and metric, beside their targets
	@go test -run '^$$' -bench 'Suite$$' -benchtime 3s ./agent/evidence | awk '\
	  function row(what, of, most) { printf "%-28s %8.3g   target: at most %-5g %s\n", what, v[of], most, v[of] <= most ? "met" : "MISSED" } \
	  /us\/sample/ { for (i = 3; i < NF; i += 2) v[$$(i + 1)] = $$i; shown = 1; \
	    row("us a sample", "us/sample", 0.5); row("bytes a metric", "B/metric", 2048); row("allocations a second", "allocs/op", 0) } \
	  END { exit !shown }'

# Exactly what CI runs. Each header tells how long the step before it took; the
# last step tells its own time, so that the output ends with a test result.
check: export SIM := 20s
check: export SEED := 1
check: ## Run everything CI runs
	@$(call run,$(STEPS))

check-long: export FUZZTIME := 1m
check-long: export SEARCH := 100
check-long: export FORESTALL_SMOKE_LONG := 1
check-long: ## Run what is too long for CI: some 5 hours on 2 cores (jepsen 2 h, fuzz 1 h, mutants and smoke half an hour each)
	@$(call run,$(LONG))

run = before=; began=$$SECONDS; \
	for step in $(1); do \
		echo "== $$step$${before:+ ($$before took $$((SECONDS - began)) s)}"; \
		before=$$step; began=$$SECONDS; \
		$(MAKE) "$$step"; \
	done
