package manage

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// TimeOf returns the time of a position in RFC 3339, or "" if the position is no time. Previews show it, because a user
// who leaves out the zone may not expect UTC.
func TimeOf(p protocol.Position) string {
	if p.Kind != protocol.PositionTime {
		return ""
	}
	return strings.TrimPrefix(p.String(), "@")
}
