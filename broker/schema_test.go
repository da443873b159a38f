package broker

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestSchemaRefusalOfAPartlyStoredRunNamesItsNewRecords(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	require.Equal(t, []string{"[0+3]"}, send(t, p, plainly(t, 7, 0, 0, 3)))
	_, err := b.PutSchema(t.Context(), "t", &schemawire.Put{Document: "false"})
	require.NoError(t, err)
	require.Equal(t, []string{"SCHEMA_VIOLATION from 3"}, send(t, p, together(t, plainly(t, 7, 0, 0, 3), plainly(t, 7, 0, 3, 2))))
	require.Equal(t, []string{"[0+3*]"}, send(t, p, plainly(t, 7, 0, 0, 3)))

	require.NoError(t, b.DeleteSchema(t.Context(), "t"))
	require.Equal(t, []string{"[3+2]"}, send(t, p, plainly(t, 7, 0, 3, 2)), "the refusal used no sequence number")
}

// schemaDeleter removes each schema as soon as it is set, as a concurrent request could.
type schemaDeleter struct{ topicCatalog }

func (c schemaDeleter) setSchema(ctx context.Context, t *Topic, v *schemawire.Version) error {
	return errors.Join(c.topicCatalog.setSchema(ctx, t, v), c.topicCatalog.setSchema(ctx, t, nil))
}

func TestSchemaThatIsDeletedBeforeTheReplyIsNotRefused(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	obtain(t, b, "t")
	b.catalog = schemaDeleter{b.catalog}
	_, err := b.PutSchema(t.Context(), "t", &schemawire.Put{Document: "false"})
	require.ErrorIs(t, err, protocol.UnknownOutcome)
}

func TestSchemaThatTheLastReleaseCannotCompileWaitsForTheUpgrade(t *testing.T) {
	for hold, accepted := range map[string]bool{"0.10.0": false, "": true} {
		o := options(vfs.NewMem())
		o.UpgradeHold = hold
		b := open(t, o)
		obtain(t, b, "t")
		_, err := b.PutSchema(t.Context(), "t", &schemawire.Put{Document: `{"allOf":[{"$id":"a"},{"$id":"a"}]}`})
		require.NoError(t, err)
		_, err = b.PutSchema(t.Context(), "t", &schemawire.Put{Document: `{"allOf":[{"$id":"a"},{"$id":"a","minimum":1}]}`})
		require.Equal(t, accepted, err == nil, "hold %q: %v", hold, err)
	}
}
