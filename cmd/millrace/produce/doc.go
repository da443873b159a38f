// Package produce implements the produce command: it publishes arguments, files or the lines of standard input, singly,
// as a stream or in one transaction.
package produce
