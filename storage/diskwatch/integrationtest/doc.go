// Package integrationtest tests package diskwatch in running brokers.
package integrationtest
