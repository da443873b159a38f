// Package logindex finds the records about a job in a partition's log without reading all of it, and follows old jobs
// to the ends of their flows. It has no clock, lock or I/O.
package logindex
