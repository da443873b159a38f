// Package inspect reads the files of a data directory without a broker: Dump
// explains one file, Verify checks all of them. Neither changes what is stored.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package inspect
