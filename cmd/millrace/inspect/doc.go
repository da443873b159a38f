// Package inspect reads the files of a data directory without a broker: Dump
// explains one file, Verify checks all of them. Neither changes what is stored.
// Applications use [github.com/millrace-mq/millrace/client].
package inspect
