package record

import (
	"encoding/base64"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

// AppendJSON appends a record as one line:
//
//	{"topic":"t","partition":0,"offset":0,"timestamp":"…","key":…,"value":…,"headers":[{"name":"…","value":"…"}]}
//
// Bytes that are not UTF-8 are written in base64 under key_base64 and value_base64. A record without key has key null,
// a tombstone value null.
func AppendJSON(dst []byte, topic string, partition uint32, r *protocol.Record) []byte {
	return recordjson.AppendLine(dst, topic, partition, r)
}

// AppendContentJSON appends key, value and headers as fields of an object.
func AppendContentJSON(dst []byte, r *protocol.Record) []byte {
	return recordjson.AppendContent(dst, r)
}

// AppendHeadersJSON appends headers as a list of objects with name and value.
func AppendHeadersJSON(dst []byte, headers protocol.Headers) []byte {
	return recordjson.AppendHeaders(dst, headers)
}

// AppendJSONString appends UTF-8 as a JSON string. Other bytes become U+FFFD.
func AppendJSONString(dst, s []byte) []byte {
	return recordjson.AppendString(dst, s)
}

// TextOrBase64 returns bytes as text, or in base64 where they are not UTF-8.
func TextOrBase64(b []byte) (text, base string) {
	if utf8.Valid(b) {
		return string(b), ""
	}
	return "", base64.StdEncoding.EncodeToString(b)
}

// RFC3339 formats ns since 1970. A value beyond int64 is written as a number.
func RFC3339(ns uint64) string {
	return recordjson.RFC3339(ns)
}
