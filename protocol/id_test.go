package protocol_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
)

func TestEveryRecordOfAFrameWithIDsStartsWithOne(t *testing.T) {
	frame := func(marked bool, name, id string) Frame {
		var b Batch
		if marked {
			b.Prelude.MarkIDs(4)
		}
		for _, header := range [][2]string{{IDHeader, "first"}, {name, id}} {
			h, err := Headers(nil).Append(header[0], []byte(header[1]))
			require.NoError(t, err)
			require.NoError(t, b.Add(nil, nil, h))
		}
		return b.Seal()
	}
	good, plain := frame(true, IDHeader, "a"), frame(false, IDHeader, "a")
	require.True(t, good.HasIDs())
	require.False(t, plain.HasIDs())
	_, _, _, numbered := good.Producer()
	require.False(t, numbered)
	_, err := CheckRun(slices.Concat(good, good), DefaultMessageBytes)
	require.NoError(t, err)

	for name, c := range map[string]struct {
		run  []byte
		want Code
	}{
		"no ID":       {frame(true, "other", "a"), BadFrame},
		"empty ID":    {frame(true, IDHeader, ""), BadFrame},
		"long ID":     {frame(true, IDHeader, strings.Repeat("x", MaxID+1)), TooLarge},
		"plain after": {slices.Concat(good, plain), BadRequest},
		"plain first": {slices.Concat(plain, good), BadRequest},
	} {
		_, err := CheckRun(c.run, DefaultMessageBytes)
		require.ErrorIs(t, err, c.want, name)
	}
}
