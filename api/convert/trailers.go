package convert

// DuplicateTrailer is the gRPC trailer with which the leader ends AgentLink.Connect once it
// has established that another agent with the same identity is running.
const DuplicateTrailer = "forestall-duplicate-agent"
