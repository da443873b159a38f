// Package queueing has the rules of queues that both a broker and its consumers must know: which priority and
// partition to ask for next, how an expired lease is reclaimed, and the headers of a dead letter. The queue itself is
// in broker/queue.
package queueing
