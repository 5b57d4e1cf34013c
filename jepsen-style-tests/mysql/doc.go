// Package mysql tests the built programs with MySQL or MariaDB on simulated hosts. Its clients
// record every acknowledged row. `make test-mysql` runs it, and needs root.
package mysql
