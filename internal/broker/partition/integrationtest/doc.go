// Package integrationtest tests package partition in running brokers.
package integrationtest
