// Package groups implements the commands that list, show, seek and delete consumer groups, and the lag lookup of
// check lag.
package groups
