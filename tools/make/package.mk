ARCHES ?= amd64 arm64
PREFIX ?= /usr/local

# The systems for which a release has only the CLI.
CLI_TARGETS := darwin/amd64 darwin/arm64 windows/amd64

# A failed build of the web UI must not leave a file that looks current, or a package would include it.
.DELETE_ON_ERROR:

.PHONY: need-ui release-check release package install test-packages test-packages-short test-monitoring test-monitoring-short
need-ui:
	@test -n '$(UI)' || { echo 'packages include the web UI; install Node.js 26 or newer to build it' >&2; exit 1; }

release-check:
	@tools/package/check-release.sh

release: need-ui release-check build ## Build a release into dist/: packages, archives, the CLI for macOS and Windows, and checksums
	@tools/apt-get.sh zip:zip
	tools/package/build.sh dist '$(VERSION)' '$(LDFLAGS)' $(ARCHES) $(CLI_TARGETS)

package: need-ui build ## Build .deb, .rpm and tar archives for ARCHES (amd64 arm64) into dist/
	tools/package/build.sh dist '$(VERSION)' '$(LDFLAGS)' $(ARCHES)

install: build bin/forestall-provider-ec2 ## Install the programs, units, completions and manual below PREFIX (/usr/local)
	tools/package/install.sh '$(DESTDIR)' '$(PREFIX)'

# The test upgrades between two builds of this tree that differ in their version.
test-package = PROGRAMS='server agent forestall' FORMATS='$(2)' tools/package/build.sh bin/packages/$(1) $(1) '-X $(MODULE)/internal/version.version=$(1)' $$(go env GOARCH)

test-packages: build deps-containers ## Install the packages under systemd, run a predicted move, upgrade under load and uninstall (root)
	@tools/apt-get.sh /lib/systemd/systemd:systemd dbus-daemon:dbus ip:iproute2 rpm:rpm ruby:ruby ansible-playbook:ansible-core
	@tools/postgres.sh
	@tools/apt-get.sh /usr/bin/aiosmtpd:python3-aiosmtpd /usr/sbin/nft:nftables curl:curl /usr/sbin/logrotate:logrotate
	@tools/unstarted.sh /usr/sbin/nginx:nginx-light:nginx
	@$(INSTALL_mariadb)
	$(call test-package,v0.0.1,deb rpm tar)
	$(call test-package,v0.0.2,deb)
	go test -tags grpcnotrace,smoke -count=1 -v -timeout 60m ./test/packages

test-packages-short: build ## Form a cluster under systemd from `make install`, and restart its units under load (root)
	@tools/apt-get.sh /lib/systemd/systemd:systemd dbus-daemon:dbus ip:iproute2 /usr/sbin/nft:nftables
	go test -tags grpcnotrace,smoke -count=1 -v -short ./test/packages

test-monitoring: ## Test against Prometheus, Alertmanager and the OpenTelemetry SDK
test-monitoring-short: ## Run test-monitoring without the moves, the leader change and the forecast alert
test-monitoring test-monitoring-short: build
	@tools/unstarted.sh /usr/bin/prometheus:prometheus:prometheus /usr/bin/prometheus-alertmanager:prometheus-alertmanager:prometheus-alertmanager
	@tools/unstarted.sh /usr/bin/prometheus-node-exporter:prometheus-node-exporter:prometheus-node-exporter
	go test -tags grpcnotrace,smoke -count=1 -run FromPrometheus ./agent/internal/monitoring
	go test -tags grpcnotrace,smoke -count=1 -timeout 20m -v $(if $(filter %-short,$@),-short) ./test/monitoring
