// Package integrationtest tests the packages broker, guard and forward in running brokers.
package integrationtest
