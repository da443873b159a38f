// Package integrationtest tests package txnstate in running brokers.
package integrationtest
