package recordjson

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAStreamedLineIsTheSameAndNeedsLittleMemory(t *testing.T) {
	for name, value := range map[string]string{
		"short":   "a",
		"escapes": strings.Repeat("\x00", 40*valuePart),
		"runes":   "a" + strings.Repeat("😀\u2028", 3*valuePart),
		"binary":  strings.Repeat("\xff", 20*valuePart+1),
	} {
		record := &protocol.Record{Key: []byte("k"), Value: []byte(value), Offset: 7}
		var written bytes.Buffer
		rest, err := StreamLine(&written, nil, "t", 1, record)
		require.NoError(t, err)
		require.Less(t, cap(rest), 10*valuePart, name)
		require.True(t, bytes.Equal(AppendLine(nil, "t", 1, record), append(written.Bytes(), rest...)), name)
	}
}
