.PHONY: test-security test-security-short test-replication-tls test-oidc access-table

test-security: test-security-short test-replication-tls test-oidc ## Run all end-to-end security tests

test-security-short: build ## Test TLS, agent restrictions and key rotation under load with real PostgreSQL (needs root)
	go test -vet=off -tags grpcnotrace,smoke -count=1 -skip Groups? ./test/security

test-replication-tls: DATABASE ?= mariadb
test-replication-tls: build deps deps-database ## Capture the replication of the three databases through key rotation, moves and a switch to TLS (root; DATABASE=mysql)
	go test -vet=off -tags grpcnotrace,smoke -count=1 -parallel 3 -timeout 20m -run Groups? ./test/security -mysqld '$(MYSQLD)'

ui/test/issuer/node_modules/.stamp: ui/test/issuer/package-lock.json
	cd ui/test/issuer && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

test-oidc: ui/dist/app/index.html ui/test/issuer/node_modules/.stamp build ## Test single sign-on in Chromium and the CLI against a real issuer
	@tools/apt-get.sh chromium:chromium
	cd ui && node --test-reporter=spec test/security.test.js

access-table: ## Regenerate docs/reference/access.md by calling every RPC with every role
	go test -count=1 ./sim/bubble -run EveryRPCAgainstEveryRole -update-access

.PHONY: sim-servers
sim-servers: ## Add, stop, replace and restore servers at random in virtual time, for SEEDS (50) seeds
	go test ./sim/bubble -count=1 -timeout 0 -run VotersReturn -roster-seeds $(or $(SEEDS),50)

.PHONY: bench-tls
bench-tls: build deps ## Compare commits and switchovers with and without issued certificates (root, 5 minutes)
	go test -vet=off -tags grpcnotrace,smoke -run '^$$' -bench 'TLS/$(RUN)' -benchtime 1x -timeout 20m ./test/security
