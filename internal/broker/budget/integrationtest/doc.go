// Package integrationtest tests package budget in running brokers.
package integrationtest
