// Package netutil connects to the first node of a list that answers, paces the handshakes of a listener, groups addresses
// by host, and abandons connections without delivering what they have buffered.
package netutil
