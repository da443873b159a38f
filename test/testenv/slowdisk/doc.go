// Package slowdisk holds the tests that count how many flush times a publish takes. They run in virtual time, where
// only flushes and the clients' pauses take any, so the counts do not depend on the machine.
package slowdisk
