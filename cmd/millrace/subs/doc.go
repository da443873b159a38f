// Package subs implements the commands that list, show, create, change and delete subscriptions.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package subs
