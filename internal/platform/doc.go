// Package platform has what depends on the operating system: calls that Windows lacks, durable directories, and the
// detection of a paused process.
package platform
