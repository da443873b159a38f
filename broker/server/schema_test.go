package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestSchemaRefusesHermitFramesOneByOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := dialHermit(t, b.Addr(), produceHello("t", 0))
		testenv.Sleep(0)
		c := b.Client()
		_, _, err := c.SetSchema(t.Context(), "t", []byte(`{"type":"integer"}`), client.SchemaEnforce)
		require.NoError(t, err)
		frames := []struct {
			value  string
			count  uint32
			offset int // -1 = refused
		}{{"100", 3, 0}, {"true", 2, -1}, {"true", 1, -1}, {"2", 1, 3}, {"", 0, -1}, {"3", 1, 4}}
		var all []byte
		for _, f := range frames {
			all = append(all, legacyFrame("", f.value, f.count)...)
		}
		_, err = p.nc.Write(all)
		require.NoError(t, err)
		for _, f := range frames {
			status, offset := p.ack()
			require.Equal(t, f.offset < 0, status == protocol.LegacyRefused, f)
			require.EqualValues(t, max(f.offset, 0), offset, f)
		}
		s, err := c.DescribeSchema(t.Context(), "t", 0)
		require.NoError(t, err)
		require.EqualValues(t, 4, s.Violations)
	})
}
