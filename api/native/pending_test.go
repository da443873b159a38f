package native

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAResponseThatHasArrivedOutlastsTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	p := &pending{done: make(chan struct{})}
	_, err := p.wait(ctx)
	require.ErrorIs(t, err, context.Canceled)
	close(p.done)
	for range 64 { // select chooses at random
		_, err = p.wait(ctx)
		require.NoError(t, err)
	}
}
