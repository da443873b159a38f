// Package access implements the commands for users, passwords, tokens and access rules.
// Applications use [github.com/millrace-mq/millrace/client].
package access
