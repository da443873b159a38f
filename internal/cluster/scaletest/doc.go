// Package scaletest measures what topics and consumer groups cost a standalone broker and a cluster of three, at the
// usual size and at ten times that. Its benchmarks run real processes on Linux:
//
//	go test -run '^$' -bench Scale -benchtime 1x -timeout 30m ./internal/cluster/scaletest
package scaletest
