// Package scaletest measures what topics, consumer groups and the backlogs of queues cost, at the usual size and at
// ten times that. Its benchmarks run real processes on Linux:
//
//	go test -run '^$' -bench Scale -benchtime 1x -timeout 30m ./broker/cluster/scaletest
package scaletest
