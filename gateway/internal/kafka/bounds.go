package kafka

import (
	"cmp"
	"math"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The configs that bound the timestamps of producers. The first is the default of the other two.
const (
	timeDifference = "message.timestamp.difference.max.ms"
	timeBefore     = "message.timestamp.before.max.ms"
	timeAfter      = "message.timestamp.after.max.ms"
)

// timeBounds is how far a record's timestamp may be from the gateway's clock, in ms. The zero value allows any.
type timeBounds struct {
	limited       bool
	before, after int64
}

// timeBoundsOf reads a topic's limits on record timestamps from its labels, where the gateway stores Kafka configs. A
// limit that is missing or invalid allows any timestamp.
func timeBoundsOf(set settingrules.Labels) timeBounds {
	bound := func(config string) int64 {
		n, err := strconv.ParseInt(cmp.Or(set[labelPrefix+config], set[labelPrefix+timeDifference]), 10, 64)
		if err != nil || n < 0 {
			return math.MaxInt64
		}
		return n
	}
	before, after := bound(timeBefore), bound(timeAfter)
	return timeBounds{limited: min(before, after) < math.MaxInt64, before: before, after: after}
}

// check refuses a timestamp out of bounds. -1 means that the record has no timestamp.
func (b timeBounds) check(millis int64) error {
	if millis == -1 {
		return nil
	}
	if now := time.Now().UnixMilli(); millis < now-b.before || millis > now && millis-now > b.after {
		return refuse(kerr.InvalidTimestamp, "the timestamp %d is further from the present than the topic's %s or %s allows", millis, timeBefore, timeAfter)
	}
	return nil
}

// maxBatchOf returns the batch size that the gateway must enforce for a topic, or 0 if the broker's limit is enough.
// The broker's setting has a minimum, so a max.message.bytes below that is kept as a label and checked here.
func maxBatchOf(set settingrules.Labels, brokerLimit uint32) int {
	n, err := numberForm.parse(set[labelPrefix+maxMessageBytes])
	if lowest := protocol.SettingMaxMessageBytes.Spec().Min; err != nil || n >= lowest || uint64(brokerLimit) != lowest {
		return 0
	}
	return max(int(n), 1)
}
