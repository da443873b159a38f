package sqs

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
	"uuid"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	maxMessageBytes = 1 << 20 // of a message, and of a batch
	maxAttributes   = 10
	maxToken        = 128 // characters of a group or deduplication ID

	punctuation = "!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"
)

// The headers that the gateway adds. No attribute can have their names, because SQS reserves the prefix.
const (
	idHeader    = jobwire.SQSIDHeader   // a UUID of version 7, which also holds the time of sending
	typesHeader = "aws.attribute-types" // JSON: the types other than String
	traceHeader = "aws.trace-header"
)

const (
	traceAttribute    = "AWSTraceHeader"
	encodingAttribute = "millrace.encoding" // marks a body that had to be encoded
	kafkaTimeHeader   = "x-time"
	kafkaNullHeader   = "x-kafka-null"
)

// attribute is a message attribute.
type attribute struct {
	DataType    string
	StringValue string `json:",omitempty" xml:",omitempty"`
	BinaryValue blob   `json:",omitempty" xml:",omitempty"`

	// SQS reserves these, and some SDKs send them empty.
	StringListValues []string `json:",omitempty" xml:"-" form:"StringListValue"`
	BinaryListValues []blob   `json:",omitempty" xml:"-" form:"BinaryListValue"`
}

func (a attribute) binary() bool { return strings.HasPrefix(a.DataType, "Binary") }

func (a attribute) bytes() []byte {
	if a.binary() {
		return a.BinaryValue
	}
	return []byte(a.StringValue)
}

var number = regexp.MustCompile(`^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)

// check applies the rules of SQS for a message attribute's name, type and value.
func (a attribute) check(name string) error {
	base, _, _ := strings.Cut(a.DataType, ".")
	problem := ""
	switch {
	case !isAttributeName(name):
		problem = "has an invalid name: use up to 255 letters, digits, hyphens, underscores and single inner periods, without the prefix AWS. or Amazon"
	case base != "String" && base != "Number" && base != "Binary" || len(a.DataType) > 256 || !isText(a.DataType):
		problem = "must have the type String, Number or Binary, with an optional label after a period"
	case len(a.StringListValues)+len(a.BinaryListValues) > 0:
		problem = "has list values, which are not supported"
	// Exactly the value that belongs to the type must be set.
	case a.binary() == (len(a.BinaryValue) == 0) || a.binary() != (a.StringValue == ""):
		problem = "must have one value that is not empty: BinaryValue for the type Binary, and otherwise StringValue"
	case !isText(a.StringValue):
		problem = "has characters that are not allowed"
	case base == "Number" && !number.MatchString(a.StringValue):
		problem = "is not a number"
	default:
		return nil
	}
	return invalidParameter.errorf("Message attribute %.100q %s.", name, problem)
}

// isToken reports whether text has 1 to limit characters that are ASCII letters, digits or in others.
func isToken(text string, limit int, others string) bool {
	return text != "" && len(text) <= limit && !strings.ContainsFunc(text, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune(others, r)
	})
}

// isAttributeName reports whether SQS allows a name for a message attribute. It may not begin or end with a period,
// have two in a row, or have a prefix that Amazon reserves.
func isAttributeName(name string) bool {
	first, _, dotted := strings.Cut(name, ".")
	return isToken(name, protocol.MaxHeaderName, "-_.") && !strings.Contains("."+name+".", "..") &&
		!(dotted && (strings.EqualFold(first, "AWS") || strings.EqualFold(first, "Amazon")))
}

// isText reports whether text has only the characters of XML 1.0.
func isText(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool {
		return r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xFFFE || r == 0xFFFF
	})
}

func md5Hex(b []byte) string {
	sum := md5.Sum(b)
	return hex.EncodeToString(sum[:])
}

// attributesMD5 returns the checksum of a message's attributes, which the SDKs compute too and compare, or "" if there
// are none. SQS defines the input: for each attribute in the order of the names, the name, the type, a byte that is 1
// for text or 2 for binary, and the value, with a length before each string.
func attributesMD5(all named[attribute]) string {
	if len(all) == 0 {
		return ""
	}
	var b []byte
	field := func(value []byte) { b = append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...) }
	for _, name := range slices.Sorted(maps.Keys(all)) {
		a, transport := all[name], byte(1)
		if a.binary() {
			transport = 2
		}
		field([]byte(name))
		field([]byte(a.DataType))
		b = append(b, transport)
		field(a.bytes())
	}
	return md5Hex(b)
}

// formatUUID formats the first 16 bytes of b as a UUID. It overwrites their version and variant bits.
func formatUUID(b []byte, version byte) string {
	b[6], b[8] = b[6]&0x0F|version<<4, b[8]&0x3F|0x80
	return uuid.UUID(b).String()
}

// newID returns a UUID of version 7.
func newID(now time.Time) string {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], uint64(now.UnixMilli())<<16)
	rand.Read(b[6:])
	return formatUUID(b[:], 7)
}

// timeOfID returns the time, in milliseconds since 1970, that newID has put into a message ID. That gives SentTimestamp
// without a further header. ok is false if the text does not have the form of such an ID.
func timeOfID(id string) (millis uint64, ok bool) {
	if len(id) != 36 || !isToken(id, 36, "-") {
		return 0, false
	}
	millis, err := strconv.ParseUint(id[:8]+id[9:13], 16, 48)
	return millis, err == nil
}

// encodeHeaders returns the record headers that store an SQS message's IDs, trace header and attributes. Empty values
// are left out. The deduplication ID comes first, because the broker looks for it only there. A header has no type, so
// the types other than String are listed in one more header.
func encodeHeaders(deduplicationID, id, trace string, attributes named[attribute]) (h protocol.Headers, err error) {
	h = make(protocol.Headers, 0, 64)
	add := func(name string, value []byte) {
		if len(value) > 0 && err == nil {
			h, err = h.Append(name, value)
		}
	}
	add(protocol.IDHeader, []byte(deduplicationID))
	add(idHeader, []byte(id))
	add(traceHeader, []byte(trace))
	if len(attributes) == 0 {
		return h, err
	}
	types := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		a := attributes[name]
		add(name, a.bytes())
		if a.DataType != "String" {
			types[name] = a.DataType
		}
	}
	if len(types) > 0 {
		text, _ := json.Marshal(types) // strings always encode
		add(typesHeader, text)
	}
	return h, err
}

// stored is a record of any producer, in the terms of SQS.
type stored struct {
	id, body, group, deduplicationID, trace string

	sent       uint64 // ms since 1970
	source     string // the queue that gave it up, if it is a dead letter
	received   int    // how often in earlier queues
	encoded    bool   // the body is base64
	attributes named[attribute]
}

// decodeRecord presents a stored record as an SQS message. The record may come from any producer, so a body that SQS
// does not allow is encoded in base64, headers that cannot be attributes are left out, and a missing message ID is
// derived from the record's position. For a dead letter, it also finds the source queue and the earlier receives.
func decodeRecord(topic string, partition uint32, r *protocol.Record) (m stored) {
	if m.body = string(r.Value); !isText(m.body) {
		m.body, m.encoded = base64.StdEncoding.EncodeToString(r.Value), true
	}
	if group := string(r.Key); isText(group) {
		m.group = group
	}
	headers := r.Headers
	// Each time that the message was dead-lettered, a group of headers was put in front. Remove these groups, keep the
	// newest origin as the source, and add up the attempts.
	for {
		name, origin, _, _ := headers.Next()
		if string(name) != jobwire.HeaderOriginTopic || protocol.ValidTopic(string(origin)) != nil {
			break
		}
		var letter protocol.Headers
		letter, headers = jobwire.SplitDeadLetterHeaders(headers)
		text, _ := letter.Get(jobwire.HeaderAttempts)
		attempts, _ := strconv.ParseUint(string(text), 10, 16) // 0 if it is missing
		m.source, m.received = cmp.Or(m.source, string(origin)), m.received+int(attempts)
	}
	// One header has the data types of the attributes, as JSON. It is ignored if it is malformed.
	var types map[string]string
	if text, ok := headers.Get(typesHeader); ok && json.Unmarshal(text, &types) != nil {
		types = nil
	}
	for key, value, rest, ok := headers.Next(); ok; key, value, rest, ok = rest.Next() {
		switch name := string(key); {
		case name == idHeader:
			m.id = string(value)
		case name == traceHeader && isText(string(value)):
			m.trace = string(value)
		case name == protocol.IDHeader && m.id == "" && isText(string(value)):
			m.deduplicationID = string(value)
		// The Kafka listener adds these two headers, so they are no attributes.
		case name == kafkaTimeHeader && m.id == "" && len(rest) == 0:
		case name == kafkaNullHeader && m.id == "":
		case len(value) > 0 && isAttributeName(name) && m.attributes[name].DataType == "":
			if m.attributes == nil {
				m.attributes = named[attribute]{}
			}
			m.attributes[name] = decodeAttribute(name, types[name], value)
		}
	}
	var ok bool
	// An ID from an SQS sender contains the time of the send. The stored deduplication ID may end with the hash of its
	// group, which the client never sent.
	if m.sent, ok = timeOfID(m.id); ok {
		m.deduplicationID, _, _ = strings.Cut(m.deduplicationID, groupSeparator)
	} else {
		// Any other message gets an ID from its position and timestamp. The timestamp tells a topic from an earlier one of
		// the same name.
		sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d@%d %d", topic, partition, r.Offset, r.Timestamp))
		m.id, m.sent = formatUUID(sum[:], 8), r.Timestamp/uint64(time.Millisecond)
	}
	// As in SQS, a dead letter in a FIFO queue is deduplicated by its message ID. With its first deduplication ID, a
	// letter that is sent back would count as a duplicate.
	if m.source != "" && isFIFO(topic) {
		m.deduplicationID = m.id
	}
	return m
}

// decodeAttribute presents a record's header as a message attribute. recorded is the type that an SQS sender gave it,
// or empty if another producer wrote the header. If there is no such type, or the value is not valid for it, the
// attribute becomes a String if the value is text, and otherwise Binary.
func decodeAttribute(name, recorded string, value []byte) attribute {
	a := attribute{DataType: recorded, StringValue: string(value)}
	if a.binary() {
		a.StringValue, a.BinaryValue = "", bytes.Clone(value)
	}
	switch {
	case recorded != "" && a.check(name) == nil:
		return a
	case isText(string(value)):
		return attribute{DataType: "String", StringValue: string(value)}
	}
	return attribute{DataType: "Binary", BinaryValue: bytes.Clone(value)}
}
