// Package topics implements the commands that list, show, create, change, trim, compact and delete topics.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package topics
