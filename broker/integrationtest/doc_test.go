// Package integrationtest tests package broker in running brokers.
package integrationtest
