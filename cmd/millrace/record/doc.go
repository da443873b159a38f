// Package record formats records with a format string or as JSON.
// Applications use [github.com/millrace-mq/millrace/client].
package record
