// Package integrationtest tests package txncoord in running brokers.
package integrationtest
