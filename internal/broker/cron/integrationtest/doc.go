// Package integrationtest tests package cron in running brokers.
package integrationtest
