// Package security tests TLS, agent restrictions and key rotation with the built
// programs and real PostgreSQL. Run it with make test-security-short.
package security
