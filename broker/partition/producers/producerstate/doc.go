// Package producerstate tracks the sequence numbers of idempotent producers in a partition, so that a resent batch is stored
// once.
//
// The table is a state machine without I/O. It checks runs before they are appended, records where they were stored,
// and is rebuilt from the log's frames, whose timestamps are its clock. The caller holds a lock across each call and
// the append.
package producerstate
