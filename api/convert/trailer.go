package convert

// CATrailer is the gRPC trailer that lists the fingerprints of the cluster's CAs,
// starting with the one that signs. Servers send it once keys have been rotated.
const CATrailer = "forestall-ca"

// LeaderlessTrailer is the gRPC trailer of a server that has responded without knowing a leader. Another
// server may know one.
const LeaderlessTrailer = "forestall-leaderless"
