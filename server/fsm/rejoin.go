package fsm

// PrimaryNotServing is the prefix of the error of a rejoin that failed while the primary
// was not serving. The planner does not count such a failure against the standby.
const PrimaryNotServing = "the primary is not serving: "
