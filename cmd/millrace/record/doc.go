// Package record formats records with a format string or as JSON.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package record
