// Package subs implements the commands that list, show, create, change and delete subscriptions.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package subs
