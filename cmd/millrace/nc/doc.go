// Package nc implements the wire-level commands: they decode, build, record and replay frames, and send malformed
// ones. Package annotate explains the frames, and the subpackages hold the supporting code.
package nc
