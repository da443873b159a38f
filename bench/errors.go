package bench

import "errors"

var (
	// ErrOutOfRange reports an argument outside its documented bounds. The
	// wrapping error names the argument, its value and the limit.
	ErrOutOfRange = errors.New("bench: argument out of range")

	// ErrBadReceipt reports a file that is not a usable report. The wrapping error has the path.
	ErrBadReceipt = errors.New("bench: malformed receipt")

	// ErrBadFrame reports a frame that violates the format or limits of the per-frame baseline.
	ErrBadFrame = errors.New("bench: malformed frame")

	// ErrRefused reports that the per-frame broker refused a frame.
	ErrRefused = errors.New("bench: frame refused")
)
