// Package nc implements the wire-level commands: they decode, build, record and replay frames, and send malformed
// ones. Package annotate explains the frames, and the subpackages hold the supporting code.
//
// A replay sends a frame once the responses that were recorded before it have arrived, so a session that depends on a race
// between connections cannot be replayed. After a change of a layout, this rewrites the recordings:
//
//	go test ./cmd/millrace/nc -run TestRecordedSessions -record
package nc
