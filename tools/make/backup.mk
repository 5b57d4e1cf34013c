.PHONY: test-backup

test-backup: build ## Create standbys and groups from pgBackRest backups, and recover to a point in time under faults
	@tools/apt-get.sh pgbackrest:pgbackrest
	FORESTALL_TEST_BACKUP=1 go test -tags grpcnotrace,smoke -count=1 -v -timeout 20m -run '^TestBackup' ./drivers/postgres ./test/smoke
