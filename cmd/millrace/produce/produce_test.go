package produce

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestProduceAtomicReadsNoFileBeyondItsLimit(t *testing.T) {
	file := filepath.Join(t.TempDir(), "large")
	require.NoError(t, os.WriteFile(file, make([]byte, 3<<20), 0o600))
	o := &produceOptions{atomic: true}
	o.files = append(o.files, file, file, file+".missing")
	_, _, err := o.read(nil)
	require.ErrorContains(t, err, "bytes of a transaction")
}

func TestLineOutcomes(t *testing.T) {
	f := lineFailures{}
	f.add(3, 2, protocol.TooLarge)
	f.add(4, 1, &client.DeliveryError{Sent: true})
	f.add(4, 1, &client.DeliveryError{})
	f.add(6, 1, &client.DeliveryError{})
	o := f.outcomes(8, 2, true)
	require.Equal(t, "stored: lines 1-2,5,7-8\nstored fewer than --count times: lines 6\nunknown, may be stored: lines 4\nnot stored: lines 3\n", o.text("lines"))
	o = f.outcomes(8, 2, false)
	require.Equal(t, "stored: none\nunknown, may be stored: lines 1-2,4-8\nnot stored: lines 3\n", o.text("lines"))
}
