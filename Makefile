# Development, CI and releases use the same flags, so they share Go's build cache. The
# grpcnotrace tag drops gRPC's use of html/template, which prevents dead-code
# elimination and accounts for a fifth of each binary. With less garbage collection, the
# compiler needs a fifth less CPU time; its output and the cache keys stay the same.
SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS   += --no-print-directory

export GOFLAGS     += -trimpath -buildvcs=false -tags=grpcnotrace '-toolexec=env GOGC=400 GOMEMLIMIT=3GiB'
export CGO_ENABLED ?= 0

# The version contains no date or path, so builds are reproducible. It is set at link
# time, so a new commit does not force a recompile. Between releases, it counts the
# commits, so that each package is newer than the one before.
NUMBER  := $(shell sed -n 's/^const number = "\(.*\)"$$/\1/p' internal/version/version.go)
COUNT   := $(if $(filter %-dev,$(NUMBER)),$(addprefix .,$(shell git rev-list --count HEAD 2>/dev/null)))
VERSION := $(NUMBER)$(COUNT)$(if $(shell git status --porcelain --untracked-files=no 2>/dev/null),-dirty)
COMMIT  := $(shell git rev-parse --verify HEAD 2>/dev/null)
MODULE  := github.com/forestall/forestall
LDFLAGS := -X $(MODULE)/internal/version.version=$(VERSION) -X $(MODULE)/internal/version.commit=$(COMMIT)

FUZZTIME ?= 10s
FLIPS    ?= 2000
ROUNDS   ?= 1
BUF      := tools/node_modules/.bin/buf
# Outputs of `make generate`. No other file may match these patterns.
GENERATED := api/forestallpb/*.pb.go api/forestallpb/*.pb.gw.go api/openapi/openapi.json server/fsm/internal/wire/*.pb.go
# Checksums of the generators' inputs and outputs.
SUMS      := sha256sum api/proto/forestall/v1/*.proto server/fsm/internal/wire/*.proto buf*.yaml tools/go.sum tools/package-lock.json tools/protoc-gen-openapi/*.go $(GENERATED) | LC_ALL=C sort -k 2

LONG  := race fuzz bitrot mutants sim sim-availability sim-fleets sim-harm storm replay upgrade-test clients smoke test-web test-field jepsen
LONG  += test-stalls test-partial-faults test-existing test-podman test-containers test-programs test-vm test-signals test-remedies test-sentinel test-redis test-backup test-takeover test-precursors test-prediction test-scaling demo-scaling test-cost test-packages test-monitoring test-security sim-servers sim-federation jepsen-federation

.PHONY: check-long race fuzz-short wire-corpus upgrade-test jepsen jepsen-short sim sim-tell help help-all deps bench-deps build fuzz generate generate-check smoke clients demo demo-db bench-failover
.DEFAULT_GOAL := help

include $(wildcard tools/make/*.mk)

# describe prints the targets that match a regular expression, with the text after their ##.
describe = awk -F ':.*\#\# ' '$$1 ~ "^($(1))$$" && NF > 1 { printf "  %-$(2)s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
section  = echo '$(1):'; for target in $(2); do $(call describe,'"$$target"',14); done; echo

help: ## List the most common targets
	@$(call section,Build and install,deps build install package)
	@$(call section,Generate,generate docs site)
	@$(call section,Test,test lint smoke sim check check-long)
	@$(call section,Demonstrate and measure,demo demo-db bench-failover)
	@echo "Run 'make help-all' to list every target."

help-all: ## List every target
	@$(call describe,[a-z0-9/-]+,28) | LC_ALL=C sort

deps: tools/node_modules/.stamp ## Install build and test dependencies (non-interactive, safe to repeat)
	@go version | awk '{ split(substr($$3, 3), v, "."); exit !(v[1] > 1 || v[2] >= 27) }' || \
		{ echo "deps: $$(go version): install Go 1.27 or newer" >&2; exit 1; }
	@tools/postgres.sh
	@tools/unstarted.sh /usr/bin/redis-server:redis-server:redis-server /usr/sbin/haproxy:haproxy:haproxy /usr/bin/prometheus:prometheus:prometheus /usr/sbin/named:bind9:named \
		/usr/sbin/mariadbd:mariadb-server:mariadb /usr/bin/mariadb-backup:mariadb-backup:mariadb
	@tools/apt-get.sh /usr/sbin/fence_dummy:fence-agents curl:curl jq:jq pgrep:procps dig:bind9-dnsutils /usr/sbin/snmpd:snmpd openssl:openssl /usr/lib/nagios/plugins/check_tcp:monitoring-plugins-basic aiosmtpd:python3-aiosmtpd
	@tools/apt-get.sh /lib/systemd/systemd:systemd dbus-daemon:dbus ip:iproute2 /usr/sbin/nft:nftables javac:default-jdk-headless spin:spin
	go mod download

bench-deps: ## Install Patroni and the other dependencies of bench-failover
	@bench/db/deps.sh

tools/node_modules/.stamp: tools/package-lock.json
	@tools/apt-get.sh node:nodejs npm:npm cc:gcc git:git
	cd tools && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

test/smoke/testdata/%/node_modules/.stamp: test/smoke/testdata/%/package-lock.json
	@tools/apt-get.sh node:nodejs npm:npm
	cd $(<D) && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

# The web UI is embedded in the server if Node.js is recent enough to build it.
UI ?= $(shell node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null && echo ui/dist/app/index.html)

ui/node_modules/.stamp: ui/package-lock.json
	cd ui && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

ui/dist/app/index.html: ui/node_modules/.stamp ui/index.html ui/vite.config.js $(shell find ui/src -type f ! -name schema.d.ts)
	@echo "building the web UI"
	@cd ui && npm run --silent build -- --logLevel warn

.PHONY: lint-ui test-ui bench-ui screenshot
lint-ui: ui/node_modules/.stamp ## Type-check and lint the web UI
	cd ui && npm run --silent lint

test-ui: ui/dist/app/index.html build $(if $(filter 0,$(shell id -u)),deps-existing) ## Test the web UI in Chromium against a real cluster
	@tools/apt-get.sh chromium:chromium
	cd ui && npm test

screenshot: ui/dist/app/index.html build ## Take docs/images/protected-group.png on a local cluster (4 minutes)
	@tools/apt-get.sh chromium:chromium
	node ui/test/screenshot.js

bench-ui: ui/dist/app/index.html build ## Measure the web UI's first load with 2,000 groups
	@tools/apt-get.sh chromium:chromium
	node ui/test/bench.js

# go list compiles all packages in one pass, which keeps every core busy.
PROGRAMS := ./cmd/server ./cmd/agent ./cmd/forestall ./examples/shop ./examples/ledger
program   = $(if $(filter %/server %/agent,$1),forestall-)$(notdir $1)
build: $(UI) ## Build the server, agent, CLI and demo workloads into bin/
	@test -f ui/dist/app/index.html || echo 'building without the web UI, which needs Node.js 26 or newer'
	@echo 'building the programs into bin/ (several minutes with an empty Go build cache)'
	@go list -export $(PROGRAMS) >/dev/null
	@$(foreach p,$(PROGRAMS),go build -ldflags '$(LDFLAGS)' -o bin/$(call program,$p) $p &&) true

race: ## Run every test under the race detector
	CGO_ENABLED=1 go test -race ./...

.PHONY: bitrot
bitrot: ## Flip FLIPS (2000) bits in each kind of stored file and check that corruption is detected
	@FORESTALL_FLIPS=$(FLIPS) go test -count=1 -v -timeout 0 -run FlippedBit $$(git grep -l --untracked '/internal/testkit/bitrot"' -- '*_test.go' | xargs -n1 dirname | sort -u | sed 's,^,./,') | \
		awk '{ print } /[0-9] found +[0-9]+ without effect/ { found += $$(NF-4); none += $$(NF-2) } END { print found + none " bits flipped: " found " found, " none " without effect" }'

# Only packages that have a fuzz target are compiled.
fuzz: ## Run each fuzz target for FUZZTIME (10s)
	@dirs=$$({ git grep -l --untracked '^func Fuzz' -- '*_test.go' || true; } | xargs -r -n1 dirname | sort -u); \
	for dir in $$dirs; do \
		targets=$$(go test -list '^Fuzz' "./$$dir" | { grep '^Fuzz' || true; }); \
		for target in $$targets; do \
			go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) "./$$dir"; \
		done; \
	done

# CI does not fuzz, because the instrumented build is slow. Plain `go test` runs each
# target over its saved corpus (testdata/fuzz).
fuzz-short: ## Run each fuzz target for 2 s
	@$(MAKE) fuzz FUZZTIME=2s

wire-corpus: ## Record this build's wire and storage formats for compatibility tests
	go test -count=1 -run 'OfEvery(Version|Release)' ./server/fsm ./agent/guardian ./api/convert -write-corpus

# tools/releases.txt lists the releases, oldest first.
RELEASES := $(shell cut -d ' ' -f 1 tools/releases.txt)
FROM     ?= $(lastword $(RELEASES))
.PHONY: compat release-data tags
compat: generate-check docs-check tools/node_modules/.stamp ## Check that the documented names of the last release, and the specs and stored data of every release, still work
	go test -vet=off -tags grpcnotrace,smoke -count=1 ./test/compat
	go test -vet=off ./internal/testkit/releasedata
	go test -vet=off -run '^TestUpgrade' ./sim/bubble

release-data: build tools/node_modules/.stamp ## Build release FROM (the latest), and record its names, specs, settings and stored files for compat
	tools/with-release.sh $(FROM) go test -tags grpcnotrace,smoke -count=1 -p 1 -run '^TestRecord(Interfaces|Specs|Settings|ReleaseData)$$' ./test/compat ./test/smoke

tags: ## Tag the commit of each release, so that programs and packages built there report its number
	@while read -r version commit; do git rev-parse -q --verify v$$version >/dev/null || git tag v$$version $$commit; done <tools/releases.txt

upgrade-test: build ## Test a rolling upgrade from release FROM (the latest), and a rollback, under load
	@tools/versions.sh --install-only postgresql=17
	tools/with-release.sh $(FROM) go test -tags grpcnotrace,smoke -count=1 -v -timeout 20m -run 'ReleasedDataOpensIntact|UpgradeAndDowngrade|AgentUpgradeKeeps|PgUpgrade' ./test/smoke

.PHONY: test-versions
test-versions: deps ## Test PostgreSQL 16 to 18, MySQL 8.0 and 8.4, Redis 8 and Valkey from conda-forge (needs micromamba)
	tools/versions.sh $(VERSIONS)

# Prints coverage. A failing scenario is minimized and printed as a file for
# cmd/forestall/analysis/simulator/testdata. SEED sets the first seed.
SIM ?= 5m
SEED ?= $(shell date +%s)
sim: ## Simulate random failures for SIM (5m) and check the invariants
	GOGC=800 go test -vet=off ./cmd/forestall/analysis/simulator -count=1 -v -timeout 0 -run SafetyInvariants -sim.for $(SIM) -sim.seed $(SEED)

SCENARIOS ?= 1000
.PHONY: sim-availability
sim-availability: ## Check availability in SCENARIOS (1000) generated installations, starting at SEED
	GOGC=800 go test ./cmd/forestall/analysis/simulator -count=1 -v -timeout 0 -run GeneratedInstallations -sim.generated $(SCENARIOS) -sim.seed $(SEED)

# Prints coverage, and the command that repeats a failing seed.
STORM ?= 2m
.PHONY: storm
storm: ## Inject random faults into in-process clusters for STORM (2m)
	go test ./sim/bubble -count=1 -v -timeout 0 -run '^TestStorm$$' -storm.for $(STORM) -storm.seed $(SEED)

# SEARCH=100 tries 100 scheduler seeds, starting at RUNTIME, until one fails.
# TRACE=1 prints the trace. STORY, its former form, takes test flags such as -tell.
RUNTIME ?= 1
SEARCH  ?= 1
.PHONY: replay
replay: ## Replay real servers deterministically with fault seed SEED and scheduler seed RUNTIME
	@GOOS=wasip1 GOARCH=wasm go test -c -tags nacl -o bin/replay.wasm ./sim/replay
	@go build -modfile=tools/wazero/go.mod -tags wazero -o bin/replay ./sim/replay/wasi
	@bin/replay -runtime $(RUNTIME) -search $(SEARCH) bin/replay.wasm -test.run TestScenario -seed $(SEED) $(if $(filter-out 0,$(TRACE)),-print-trace) $(patsubst -tell,-print-trace,$(STORY))

.PHONY: sim-trace
sim-tell: sim-trace
sim-trace: ## Print the trace of the simulation scenario SEED
	@go test ./cmd/forestall/analysis/simulator -count=1 -v -run SafetyInvariants -sim.trace -sim.seed $(SEED)

# The repository includes neither of these arguments. DATA is a directory of labelled
# data sets; docs/dev/measurements.md lists their sources.
.PHONY: need-DATA
need-DATA: need-%:
	@test -d "$(firstword $($*))" || { echo "$* must name a directory: make $(MAKECMDGOALS) $*=DIR" >&2; exit 2; }
.PHONY: train eval eval-floor eval-carried
train: need-DATA build ## Train the shipped anomaly and wear models on the labelled data sets in DATA
	bin/forestall backtest --data $(DATA) --train --model scoring/consolidate/learned.json.gz
eval: need-DATA build ## Score the data sets in DATA and evaluate the scores
	bin/forestall backtest --data $(DATA) --out bin/scores
	go run ./test/eval -data $(DATA) -scores bin/scores -out bin/eval.json
eval-floor: eval ## Run eval and fail if a result is below cmd/forestall/analysis/backtest/testdata/floor.json
	EVAL=$(CURDIR)/bin/eval.json go test -count=1 -v -run Floor ./cmd/forestall/analysis/backtest
eval-carried: need-DATA ## After eval, cross-validate the alarm thresholds on DATA
	EVAL=$(CURDIR)/bin/eval.json DATA=$(abspath $(DATA)) go test -count=1 -v -run ThresholdsCrossValidation ./cmd/forestall/analysis/backtest
.PHONY: ablation
ablation: need-DATA ## Measure the contribution of each model feature on DATA
	go run ./test/eval/models ablation -data $(DATA)

# Resumes from cached results. MUTANTS='-for 3m' limits the time, and
# MUTANTS='-generated -for 10m -seed 2' uses automatically generated mutants.
.PHONY: mutants
mutants: ## Run the mutation tests and write bin/mutants.md
	@mkdir -p bin
	go run ./test/mutants $(or $(MUTANTS),-doc bin/mutants.md)

generate: tools/node_modules/.stamp ## Generate Go code and the OpenAPI document from the .proto files
	$(BUF) build # fail before deleting the generated code
	rm -f $(GENERATED)
	$(BUF) generate
	$(SUMS) > tools/generated.sum

generate-check: ## Fail if the code generated from the .proto files is out of date
	@$(SUMS) | diff tools/generated.sum - || { echo "generate-check: these changed since the last 'make generate': run it, and commit what it wrote"; exit 1; }

.PHONY: docs docs-check
docs: build ## Generate the configuration, CLI, metrics and rules references and the schema descriptions
	go run ./cmd/internal/docgen
	go test -vet=off ./server/scheduler/internal/policy -run '^TestManualListsEveryRule$$' -update

docs-check: build ## Fail if the generated references are out of date
	go run ./cmd/internal/docgen -check

.PHONY: test-web
test-web: build ## Roll out good and bad releases of a site with nginx and PHP-FPM (root)
	@tools/unstarted.sh /usr/sbin/nginx:nginx-light:nginx /usr/sbin/php-fpm8.2:php8.2-fpm:php8.2-fpm
	go test -vet=off -tags grpcnotrace,smoke,web -count=1 -v -parallel 5 -run '^TestWebSite' ./test/smoke

smoke: test/smoke/testdata/grpc-js/node_modules/.stamp ## Run the built programs end to end (needs build)
	go test -vet=off -tags grpcnotrace,smoke -count=1 -timeout 20m $(SMOKE) ./test/smoke/...

# Each run prints its SEED, which repeats the same faults. NEMESIS is a comma-separated
# list of faults; see `bin/forestall-jepsen -h`. tools/make/mysql.mk describes DATABASE.
jepsen: bin/ahead jepsen-containers
jepsen jepsen-short: DATABASE ?= postgres
jepsen jepsen-short: build deps-database
	@$(if $(filter true,$(BACKUPS)),tools/apt-get.sh pgbackrest:pgbackrest)
	go build -o bin/forestall-jepsen ./jepsen-style-tests
	bin/forestall-jepsen -seed $(SEED) -duration $(DURATION) -nemesis '$(NEMESIS)' -backups=$(BACKUPS) -mysql '$(MYSQLD)'
jepsen: DURATION ?= 2h
jepsen: BACKUPS ?= $(if $(MYSQLD),false,true)
jepsen: ## Inject host, disk and network faults for DURATION (2h) and check client histories (root; DATABASE=mariadb or mysql)
jepsen-short: DURATION ?= 2m
jepsen-short: BACKUPS ?= false
jepsen-short: NEMESIS ?= leader-kill,leader-cut-off,disk-hung,power-lost,environment-cut-off,$(if $(MYSQLD),mysql,postgres)-kill,agent-kill,node-lost,standby-stall,node-unreachable
jepsen-short: ## Run jepsen for 2 minutes with a subset of the faults (root)

# The test hosts share one clock, so clock skew is simulated by binaries whose time.Now
# is an hour ahead.
.PHONY: bin/ahead
bin/ahead:
	@mkdir -p $@
	@sed 's/^\tsec, nsec, mono := runtimeNow()$$/&\n\tsec += 3600/' $$(go env GOROOT)/src/time/time.go > $@/time.go.txt
	@grep -q 'sec += 3600' $@/time.go.txt
	@echo "{\"Replace\": {\"$$(go env GOROOT)/src/time/time.go\": \"$@/time.go.txt\"}}" > $@/overlay.json
	go build -overlay $@/overlay.json -o $@/forestall-server ./cmd/server
	go build -overlay $@/overlay.json -o $@/forestall-agent ./cmd/agent

.PHONY: deps-field test-field test-field-short
deps-field:
	@tools/postgres.sh
	@tools/apt-get.sh ip:iproute2 mkfs.ext4:e2fsprogs pgbackrest:pgbackrest
	@tools/unstarted.sh /usr/bin/redis-server:redis-server:redis-server /usr/sbin/haproxy:haproxy:haproxy

test-field: ## Follow the install guide, move and fail an adopted PostgreSQL pair, then operate a three-zone group (root; RUN selects tests)
test-field-short: ## Run only the pair of test-field, with a manual switchover instead of the predicted move
test-field test-field-short: build deps-field
	@$(if $(filter %-short,$@),,tools/versions.sh --install-only postgresql=17)
	go test -vet=off -tags grpcnotrace,smoke -count=1 -v -timeout 45m $(if $(filter %-short,$@),-short) -run='$(RUN)' ./jepsen-style-tests/field

clients: build ## Count client errors during PostgreSQL switchovers (pgbench, pgx, psql, PgBouncer, HAProxy)
	@tools/unstarted.sh /usr/sbin/pgbouncer:pgbouncer:pgbouncer
	CLIENTS=1 go test -tags grpcnotrace,smoke -count=1 -v -run ClientErrorsDuringSwitchover ./test/smoke

demo: build ## Show a predicted move and a failover on a temporary local cluster (90 s)
	@bin/forestall demo

demo-db: build ## Demonstrate PostgreSQL switchovers and failovers (root)
	bin/forestall dev --kit examples/ledger --scenario all

.PHONY: demo-traffic
demo-traffic: build ## Demonstrate adaptive load balancing and a rollback; writes bin/traffic.svg and bin/release.svg
	go run ./bench traffic

# As root, this runs in its own network namespace and also measures a virtual IP.
# BENCH='-turns 3 -changes 20' is quicker.
.PHONY: bench-routing
bench-routing: build ## Compare the router's throughput and route update latency with HAProxy's and Caddy's
	@tools/unstarted.sh /usr/bin/caddy:caddy:caddy
	go build -o bin/bench ./bench
	bin/bench requests -protocol http
	bin/bench requests -protocol http2
	@if [ "$$(id -u)" = 0 ]; then \
		unshare --net sh -c 'ip link set lo up; ip tuntap add lan0 mode tap; ip link set lan0 up; exec "$$@"' sh bin/bench routing -interface lan0 $(BENCH); \
	else bin/bench routing $(BENCH); fi

.PHONY: bench-balance
bench-balance: ## Compare adaptive load balancing with other algorithms under simulated faults
	go test -count=1 -v -run GrayFaults ./routing/internal/balance

# Faults that need root are skipped for other users. Each takes a minute plus its
# duration. Repeated runs add to the recording. For PostgreSQL, use KIT=examples/ledger
# FAULTS=db-disk-fill,db-sync-slow.
SPEEDS ?= 30s,90s
FAULTS ?= all
KIT    ?= examples/shop
.PHONY: demo-faults
demo-faults: build ## Inject gradual faults that last SPEEDS (30s,90s) and record the metrics in bin/faultlab
	bin/forestall dev --kit $(KIT) --scenario $(FAULTS) --over $(SPEEDS) --record bin/faultlab --seed $(SEED)

# Prints a table, and writes histories and JSON results to bin/bench-failover. A round
# takes over 15 minutes, mostly for Patroni's timers; BENCH='-contenders forestall-fast'
# takes three. DATABASE=mariadb or mysql measures a switchover and a lost host of that server instead.
bench-failover: DATABASE ?= postgres
bench-failover: build deps-database $(if $(MYSQLD),,bench-deps) ## Compare PostgreSQL failover with Patroni over ROUNDS rounds (1; use 20 for stable figures)
	@mkdir -p bin/bench-failover
	go run ./bench db -rounds $(ROUNDS) -out bin/bench-failover $(if $(MYSQLD),$(BENCH_MYSQL)) $(BENCH) > bin/bench-failover/results.jsonl

.PHONY: demo-rollout
demo-rollout: build ## Demonstrate a successful rollout and an automatic rollback (2 minutes)
	go test -tags grpcnotrace,smoke -count=1 -v -run '^TestRollout$$' ./test/smoke

.PHONY: bench-canary
bench-canary: ## Compare canary analysis with Kayenta's and Flagger's methods over ROLLOUTS (10000) simulations
	@go test ./scoring/canary -count=1 -timeout 0 -v -run '^TestCompareCanaryAnalysisMethods$$' -rollouts $(or $(ROLLOUTS),10000) | grep -v '^=== '

# The agent also runs detectors, whereas Debian's Netdata and node_exporter only
# collect.
.PHONY: bench-agent
bench-agent: build ## Compare the agent's CPU and memory use with Netdata and node_exporter
	@tools/unstarted.sh /usr/sbin/netdata:netdata-core:netdata /usr/bin/prometheus-node-exporter:prometheus-node-exporter:prometheus-node-exporter
	@go run ./bench agent -seconds 60 > bin/bench-agent.json

# The results depend on the machine's other load.
.PHONY: bench-scoring
bench-scoring: ## Measure the detectors' CPU time per sample and memory per metric
	@go test -run '^$$' -bench 'Suite$$' -benchtime 3s ./agent/evidence | awk '\
	  function row(what, of, most) { printf "%-28s %8.3g   target: at most %-5g %s\n", what, v[of], most, v[of] <= most ? "met" : "MISSED" } \
	  /us\/sample/ { for (i = 3; i < NF; i += 2) v[$$(i + 1)] = $$i; shown = 1; \
	    row("us a sample", "us/sample", 0.5); row("bytes a metric", "B/metric", 2048); row("allocations a second", "allocs/op", 0) } \
	  END { exit !shown }'

# The recipe does not mention $(MAKE), so that `make -n` does not run it.
SUITE_TIMEOUT ?= 4h
check-long: export FUZZTIME := 1m
check-long: export SEARCH := 100
check-long: export FORESTALL_SMOKE_LONG := 1
check-long: ## Run the suites that are too slow for CI (about 6 hours on 2 cores), or resume them
	@tools/suites.sh bin/check-long $(SUITE_TIMEOUT) 'deps build' $(LONG)

# run makes the targets $1 in turn with the options $2, and prints how long each took.
run = \
	for step in $(1); do \
		echo "== $$step"; began=$$SECONDS; \
		$(MAKE) $2 "$$step" || exit; \
		echo "== $$step passed in $$((SECONDS - began)) s"; \
	done
