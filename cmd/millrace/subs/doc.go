// Package subs implements the commands that list, show, create, change and delete subscriptions.
// Applications use [github.com/millrace-mq/millrace/client].
package subs
