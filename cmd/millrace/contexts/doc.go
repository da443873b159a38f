// Package contexts implements the context commands, which manage named broker addresses and credentials.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package contexts
