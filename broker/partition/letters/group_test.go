package letters

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

type topicT struct{ env.Topic }

func (topicT) Name() string { return "t" }

// slowTarget runs meanwhile while it creates the dead-letter topic, and then fails.
type slowTarget struct {
	SenderHost
	meanwhile func()
}

func (h *slowTarget) Target(context.Context, string) (Topic, error) {
	h.meanwhile()
	return nil, errInterrupted
}

func (h *slowTarget) FindPage(context.Context, string, *PageQuery) (Page, error) { return Page{}, nil }

func TestLettersAreNotListedWhileOneWaitsForItsTopic(t *testing.T) {
	log, host := logOfThree(t), new(slowTarget)
	log.Topic = topicT{}
	require.NoError(t, log.Flush(t.Context()))
	s := NewSender(log, host)
	list := func(ctx context.Context) error {
		return s.ListForGroup(ctx, &protocol.GroupResume{Group: "g"}, new(protocol.GroupResumeReply))
	}
	host.meanwhile = func() {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, list(ctx), context.DeadlineExceeded)
	}
	owns := func() error { return nil }
	require.ErrorIs(t, s.SendForGroup(t.Context(), NewMover(steadyTime), &protocol.GroupDeadLetters{Group: "g"}, owns), errInterrupted)
	require.NoError(t, list(t.Context()))
}

func TestLetterIsNotMuchYoungerThanItsAppend(t *testing.T) {
	log := logOfThree(t)
	source := LetterSource{Topic: "t", Group: []byte("g")}
	var batch protocol.Batch
	batch.Prelude.MarkGroupLetter()
	require.NoError(t, batch.Add(nil, nil, source.Headers(&queue.Dying{Offset: 7}, int64(time.Hour), nil)))
	_, err := log.Storage.Append([]storage.Entry{{Run: protocol.Run{Bytes: batch.Seal(), Frames: 1, Records: 1}}}, true)
	require.NoError(t, err)
	page, err := NewReceiver(log, nil).FindPage(t.Context(), &PageQuery{Source: source})
	require.NoError(t, err)
	require.Equal(t, []FoundLetter{{Offset: 7, DeadAt: log.Node.Now() + int64(clockSlack)}}, page.Letters)
}
