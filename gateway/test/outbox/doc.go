// Package outbox tests client/outbox and millrace-gateway outbox with real databases, whose drivers the main module
// does not link.
package outbox
