package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestATopicNamedLikeADeadLetterTopicHasAnOriginOnlyIfItMayHoldItsLetters(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	var origins map[string][]string
	watch := func() { b.WatchOrigins(func(all map[string][]string) { origins = all }) }
	obtain(t, b, "app.dlq")
	hooks := topicHooks{obtain(t, b, "orders").topic}
	watch()
	require.Empty(t, origins)

	for _, source := range []topicHooks{hooks, {obtain(t, b, "sales").topic}} {
		_, err := source.DeadLetterTopic(t.Context(), "orders.dlq")
		require.NoError(t, err)
	}
	want := map[string][]string{"orders.dlq": {"sales", "orders"}}
	require.Equal(t, want, origins)

	require.NoError(t, b.Delete("orders"))
	watch()
	require.Equal(t, want, origins, "the letters outlive their topic")
}
