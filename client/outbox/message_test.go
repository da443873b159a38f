package outbox

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// The tests with databases are in gateway/test/outbox, because this module links no driver.

var inserted = time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)

func decodeAfter(wait time.Duration, line string) (client.Message, error) {
	r := row{seq: 1, created: float64(inserted.Unix()), size: int64(len(line)), line: []byte(line)}
	return decode("sales", &r, inserted.Add(wait))
}

func TestMessagesSurviveTheTable(t *testing.T) {
	for name, m := range map[string]client.Message{
		"tombstone": {Key: []byte("k")},
		"empty":     {Key: []byte{}, Value: []byte{}},
		"binary":    {Key: []byte{0xff}, Value: []byte("\x00\"\n"), Headers: []client.Header{{Name: "h", Value: []byte{0xfe}}, {Name: "h", Value: []byte("2")}}},
		"options":   {Value: []byte("null"), Lane: client.High, Partition: client.Partition(0), DeliverAt: inserted.Add(time.Hour), TTL: 1500 * time.Millisecond},
	} {
		m.Topic, m.ID = "sales", "an \"ID\""
		line, err := encode(m, inserted)
		require.NoError(t, err, name)
		require.NotContains(t, line, "\x00", "PostgreSQL cannot store it")
		got, err := decodeAfter(0, line)
		require.NoError(t, err, name)
		require.Equal(t, m, got, name)
	}
}

func TestTimesCountFromTheInsert(t *testing.T) {
	written, err := encode(client.Message{Topic: "sales", ID: "1", Delay: time.Minute, TTL: time.Hour}, inserted)
	require.NoError(t, err)
	for _, line := range []string{written, `{"value":1,"delay":"1m","ttl":"1h"}`} {
		for wait, ttl := range map[time.Duration]time.Duration{time.Second: time.Hour, 11 * time.Minute: 50 * time.Minute, 2 * time.Hour: time.Millisecond} {
			m, err := decodeAfter(wait, line)
			require.NoError(t, err)
			require.WithinDuration(t, inserted.Add(time.Minute), m.DeliverAt, 0)
			require.Equal(t, ttl, m.TTL)
		}
	}
	m, err := decodeAfter(time.Minute, `{"value":1,"at":"2020-01-01T00:00:00Z","ttl":"1h","max_attempts":3}`)
	require.NoError(t, err)
	require.Equal(t, 59*time.Minute, m.TTL)
	require.Equal(t, []client.Header{{Name: client.HeaderMaxAttempts, Value: []byte("3")}}, m.Headers)
}

func TestRowWithoutIDGetsAStableOne(t *testing.T) {
	id := func(seq int64, created float64, wait time.Duration) string {
		m, err := decode("sales", &row{seq: seq, created: created, line: []byte(`{"value":1}`)}, inserted.Add(wait))
		require.NoError(t, err)
		return m.ID
	}
	require.Equal(t, id(1, 5, 0), id(1, 5, time.Hour))
	require.NotEqual(t, id(1, 5, 0), id(2, 5, 0))
	require.NotEqual(t, id(1, 5, 0), id(1, 6, 0))
}

func TestInvalidRowsHaveAReason(t *testing.T) {
	for line, reason := range map[string]string{
		` `:                             "empty",
		`[]`:                            "not a JSON object",
		`{}`:                            `no "value"`,
		`{"value":1,"dely":"1s"}`:       "did you mean delay",
		`{"value":1,"id":""}`:           "must not be empty",
		`{"value":1,"at":"soon"}`:       `"at"`,
		`{"value":1,"ttl":"-1s"}`:       `"ttl"`,
		`{"value":1,"at":"9999-01-01"}`: "",
		`{"value":1,"max_attempts":0}`:  "from 1 to 65535",
		`{"value":1,"partition":-1}`:    `"partition"`,
		`{"value":1,"delay":"1s","at":"2027-01-01"}`:                    "either",
		`{"value":1,"max_attempts":2,"headers":{"x-max-attempts":"1"}}`: "either",
	} {
		_, err := decodeAfter(0, line)
		require.ErrorContains(t, err, reason, line)
	}
	text := refusalText(errors.New("\x00\xff" + strings.Repeat("é", 5000)))
	require.True(t, utf8.ValidString(text))
	require.NotContains(t, text, "\x00")
	require.Equal(t, maxRefusalChars, utf8.RuneCountInString(text))
}

func TestInsertRefusesWhatNoTopicAccepts(t *testing.T) {
	for want, messages := range map[protocol.Code][]client.Message{
		protocol.BadName: {{}, {Topic: "a b"}},
		protocol.TooLarge: {{Topic: "t", ID: strings.Repeat("x", 256)},
			{Topic: "t", Value: make([]byte, protocol.MaxMessageBytes+1)},
			{Topic: "t", Value: []byte(strings.Repeat("\x01", maxRowBytes/6) + strings.Repeat("x", 1<<20))}},
		protocol.BadRequest: {{Topic: "t", ID: "\xff"}, {Topic: "t", Delay: -1}, {Topic: "t", Delay: 1, DeliverAt: inserted}, {Topic: "t", Lane: 99}},
	} {
		for _, m := range messages {
			err := Add(t.Context(), func(context.Context, string, ...any) (int, error) { return 0, errors.New("it ran") }, m)
			require.ErrorIs(t, err, want)
		}
	}
}

func TestHighestLimitIsNotPresentedAsThatOfTheTopic(t *testing.T) {
	_, err := decodeAfter(0, `{"value":"`+strings.Repeat("x", protocol.MaxMessageBytes)+`"}`)
	require.ErrorIs(t, err, protocol.TooLarge)
	require.ErrorContains(t, err, "too large for any topic")
	_, err = decode("sales", &row{size: maxRowBytes + 1}, inserted)
	require.ErrorContains(t, err, "too large")
}

func TestTableNames(t *testing.T) {
	insert, err := Table{Name: "shop.order"}.Insert(client.Message{Topic: "t"})
	require.NoError(t, err)
	require.Equal(t, `INSERT INTO "shop"."order" (topic, message) VALUES ($1, $2)`, insert.SQL)
	require.Regexp(t, "^[0-9a-f]{32}$", insert.ID)
	for _, table := range []Table{{Name: "Outbox"}, {Name: `a"b`}, {Name: "a\n"}, {Name: "1a"}, {Name: "a.b.c"}, {Name: strings.Repeat("a", 56)}, {Name: "a.b", Dialect: SQLite}, {Dialect: 7}} {
		_, err := table.Schema()
		require.Error(t, err, table)
	}
}
