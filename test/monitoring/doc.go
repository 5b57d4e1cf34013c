// Package monitoring tests the examples of docs/monitoring.md against Prometheus,
// Alertmanager and the OpenTelemetry SDK on loopback. Run it with `make test-monitoring`.
package monitoring
