// Package overload runs real clusters at and beyond their limits, on Linux. Its tests put them in small containers
// under more load than they can take. They take minutes, and run only with MILLRACE_OVERLOAD set, as in
//
//	make overload ONLY=Storm
//
// Its benchmarks measure what topics, consumer groups and the backlogs of queues cost, at the usual size and at ten
// times that:
//
//	go test -run '^$' -bench Scale -benchtime 1x -timeout 30m ./test/overload
package overload
