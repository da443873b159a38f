// Package integrationtest tests package guard in running brokers.
package integrationtest
