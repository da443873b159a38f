// Package record writes records for people and programs: by a format text, or
// as JSON.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package record
