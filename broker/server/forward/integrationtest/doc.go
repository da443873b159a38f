// Package integrationtest tests package forward in running brokers.
package integrationtest
