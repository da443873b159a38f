package jobs

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file finds jobs by the IDs that Python's tasks and the Django backend return, for the command line and the
// HTTP API. Each ID begins with the name of a task queue, whose topic is PREFIX.NAME:
//
//	NAME:TOPIC_ID:PARTITION:POSITION     the handle of a task
//	NAME:PARTITION:POSITION:MESSAGE_ID   a result of Django
//	NAME:MESSAGE_ID[:DUE[.DIGEST]]       either, for a call that waited for a commit or in an outbox
//
// A position is an offset, or t and a ticket. DUE is in seconds since 1970. A message ID before DUE is
// percent-encoded. DIGEST tells apart calls that have the same message ID and different values.

const positionForm = `(?P<partition>\d{1,4}):(?:(?P<offset>\d{1,18})|t(?P<ticket>[1-9]\d{0,17}))`

// forms match what follows the name. A topic's ID is random, and so longer than the number of a partition.
var forms = []*regexp.Regexp{
	regexp.MustCompile(`^(?P<topic>[1-9]\d{4,19}):` + positionForm + `$`),
	regexp.MustCompile(`^` + positionForm + `:(?P<message>[ -~]{0,128})$`),
	regexp.MustCompile(`^(?P<message>[0-9a-f]{32})$`),
	regexp.MustCompile(`^(?P<escaped>[\w.~%-]+):(?P<due>\d{9,10})(?:\.(?P<digest>[\w-]{6}))?$`),
}

// decoded is what an ID says about its job. Missing fields are zero, unless noted.
type decoded struct {
	topicID   uint64
	partition uint32
	offset    uint64 // protocol.NoStop = none
	ticket    uint64
	message   string
	due       time.Time
	digest    string
}

// IsTaskID reports whether text has the form of an ID of a task in the topic.
func IsTaskID(topic, text string) bool {
	_, ok := decode(topic, text)
	return ok
}

// decode parses the ID of a task. It reports false if text has none of the forms, or names a task queue of another
// topic.
func decode(topic, text string) (decoded, bool) {
	name, rest, _ := strings.Cut(text, ":")
	if !strings.HasSuffix(topic, "."+name) {
		return decoded{}, false
	}
	for _, form := range forms {
		if values := form.FindStringSubmatch(rest); values != nil {
			return fromGroups(form.SubexpNames()[1:], values[1:])
		}
	}
	return decoded{}, false
}

// fromGroups builds the ID from the named groups that one of forms has matched.
func fromGroups(names, values []string) (id decoded, ok bool) {
	id.offset = protocol.NoStop
	for i, value := range values {
		if value == "" {
			continue
		}
		switch names[i] {
		case "message":
			id.message = value
			continue
		case "escaped":
			message, err := url.PathUnescape(value)
			if err != nil || len(message) > protocol.MaxID {
				return id, false
			}
			id.message = message
			continue
		case "digest":
			id.digest = value
			continue
		}
		n, err := strconv.ParseUint(value, 10, 64)
		if err != nil {
			return id, false
		}
		switch names[i] {
		case "topic":
			id.topicID = n
		case "partition":
			id.partition = uint32(n)
		case "offset":
			id.offset = n
		case "ticket":
			id.ticket = n
		case "due":
			id.due = time.Unix(int64(n), 0)
		}
	}
	return id, true
}
