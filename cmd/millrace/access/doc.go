// Package access implements the commands for users, passwords, tokens and access rules.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package access
