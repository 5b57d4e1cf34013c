package fsm

// QueuedRestarts makes routers queue clients while a database's primary restarts. A
// leader of an earlier release would finish the restart without restoring the route.
const QueuedRestarts FeatureVersion = 6
