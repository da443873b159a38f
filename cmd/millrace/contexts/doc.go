// Package contexts implements the context commands, which manage named broker addresses and credentials.
// Applications use [github.com/millrace-mq/millrace/client].
package contexts
