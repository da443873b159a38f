// Package delaystate has a hierarchical timing wheel for deadlines (leases, retries, expiry), and Book, the delay queue
// of a partition.
//
// Both are state machines: the caller holds a lock and passes the time, in ns since 1970. Nothing fires early, and
// nothing is lost when the process is suspended or the clock steps.
package delaystate
