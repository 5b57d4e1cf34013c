.PHONY: test-takeover

test-takeover: build ## Break each prerequisite of a service's takeover in turn, and watch its protection status
	FORESTALL_TEST_TAKEOVER=1 go test -tags grpcnotrace,smoke -count=1 -v -run BrokenPrerequisite ./test/smoke
