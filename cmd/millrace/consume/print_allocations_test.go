package consume

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
)

func TestPrintingTextAllocatesNothingPerRecord(t *testing.T) {
	format, err := record.ParseFormat(`%o %s\n`)
	require.NoError(t, err)
	p := &textRecords{format: format, out: cli.NewLazyWriter(io.Discard)}
	r := &client.Record{Topic: "t"}
	require.Zero(t, testing.AllocsPerRun(1000, func() { err = p.print(r) }))
	require.NoError(t, err)
	require.NoError(t, p.flush())
}
