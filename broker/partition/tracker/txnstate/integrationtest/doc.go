// Package integrationtest tests packages txnstate and txncoord in running brokers.
package integrationtest
