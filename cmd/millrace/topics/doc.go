// Package topics implements the commands that list, show, create, change, trim, compact and delete topics.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package topics
