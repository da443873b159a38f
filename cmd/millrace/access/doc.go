// Package access implements the commands for users, passwords, tokens and access rules.
package access
