// Package trace reconstructs the history of selected messages from the frames of a partition's log.
//
// It does no I/O: the caller reads the log and feeds it the frames. Tracing adds no writes, because the control
// records of queues and schedules already contain every event.
package trace
