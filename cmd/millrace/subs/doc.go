// Package subs implements the commands that list, show, create, change and delete subscriptions.
package subs
