// Package contexts implements the context commands, which manage named broker addresses and credentials.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package contexts
