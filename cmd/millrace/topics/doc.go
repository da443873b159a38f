// Package topics implements the commands that list, show, create, change, trim, compact and delete topics.
// Applications use [github.com/millrace-mq/millrace/client].
package topics
