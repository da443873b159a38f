package wire

import (
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Sentinel errors. Package client exports and documents them.
var (
	// ErrClosed reports a call on a closed client or producer.
	ErrClosed = errors.New("client: closed")

	// ErrDisconnected is wrapped by errors that a lost connection caused.
	ErrDisconnected = errors.New("client: connection lost")
)

var errDrained = errors.New("broker is going away and its drain timeout has expired")

// SilenceError ends a connection on which nothing has arrived for too long.
type SilenceError struct {
	Lasted time.Duration
}

func (e *SilenceError) Error() string { return fmt.Sprintf("nothing received for %v", e.Lasted) }

// Retriable reports whether a retry may succeed: after a lost connection, a refusal with a retriable code, or an
// unknown handle, which a new OPEN replaces.
func Retriable(err error) bool {
	if errors.Is(err, ErrDisconnected) { // even if a protocol error ended the connection
		return true
	}
	var e *protocol.Error
	return errors.As(err, &e) && (e.Code.Retriable() || e.Code == protocol.UnknownHandle)
}

// IsPermanent reports whether a failure to connect is permanent, so that retrying is useless.
func IsPermanent(err error) bool {
	return errors.Is(err, protocol.Unsupported) || errors.Is(err, protocol.Denied) || errors.Is(err, protocol.Unauthenticated)
}

// CorruptError reports stored records that fail their checksum, or that the broker knows to be damaged or missing. It
// matches protocol.Corrupt.
type CorruptError struct {
	Topic     string
	Partition uint32
	From      uint64 // first damaged offset
	To        uint64 // first offset after the damage, as far as is known
	Err       error  // the underlying error
}

// Error names the range.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("client: %s/%d: damaged at [%d, %d): %v", e.Topic, e.Partition, e.From, e.To, e.Err)
}

// Is matches protocol.Corrupt.
func (e *CorruptError) Is(target error) bool { return target == error(protocol.Corrupt) }

// Unwrap returns Err.
func (e *CorruptError) Unwrap() error { return e.Err }

// RemovedError reports that records were removed by retention, a trim or the loss of a log's suffix before they were
// read. Package client documents it.
type RemovedError struct {
	Topic     string
	Partition uint32
	From      uint64 // first removed offset
	To        uint64 // first offset after the range
	Lost      bool   // the log lost a suffix; false = retention or a trim removed the records
	Err       error  // the broker's error
}

// Error names the range.
func (e *RemovedError) Error() string {
	why := "removed by retention or a trim"
	if e.Lost {
		why = "lost with the end of the log"
	}
	return fmt.Sprintf("client: %s/%d: records at [%d, %d) were %s", e.Topic, e.Partition, e.From, e.To, why)
}

// Unwrap returns Err.
func (e *RemovedError) Unwrap() error { return e.Err }
