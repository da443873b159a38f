// Package integration tests the broker's packages in running brokers. Their own tests cannot start a broker
// without compiling most of it a second time.
package integration
