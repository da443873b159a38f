// Package integrationtest tests packages partition, budget and cron in running brokers.
package integrationtest
