.PHONY: bench-drain
bench-drain: build ## Compare the drain of a node that has ten services with one switchover (9 minutes)
	go test -tags grpcnotrace,smoke -v -timeout 0 -run '^$$' -bench Drain -benchtime 1x ./test/smoke
