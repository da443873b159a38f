// Package netutil connects to the first node of a list that answers, and abandons connections without delivering what
// they have buffered.
package netutil
