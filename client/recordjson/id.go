package recordjson

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
)

// CheckID validates a message ID that a user gave. An empty one is usually an unset variable, and ignoring it would
// allow duplicates.
func CheckID(id string) error {
	if id == "" {
		return errors.New("an ID must not be empty")
	}
	if len(id) > protocol.MaxID {
		return fmt.Errorf("an ID has at most %d bytes, and this one has %d", protocol.MaxID, len(id))
	}
	return nil
}

// LineID is the ID of message or line n, from 1, when one ID is given for several messages.
func LineID(id string, n int64) string { return id + "#" + strconv.FormatInt(n, 10) }
