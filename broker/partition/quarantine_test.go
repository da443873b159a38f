package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// A worker runs one suspect at a time, so that a crash is blamed on the right job.
func TestConsumersShareTheirSuspectsOnlyIfTheyAreOneProcess(t *testing.T) {
	for name, c := range map[string]struct {
		first, second ConsumerOptions
		shared        bool
	}{
		"a name with a process ID":  {ConsumerOptions{Holder: "mailer@host:17"}, ConsumerOptions{Holder: "mailer@host:17"}, true},
		"two receives over HTTP":    {ConsumerOptions{Holder: "mailer", Detached: true}, ConsumerOptions{Holder: "mailer", Detached: true}, true},
		"a name that many may have": {ConsumerOptions{Holder: "mailer"}, ConsumerOptions{Holder: "mailer"}, false},
		"two processes":             {ConsumerOptions{Holder: "mailer@host:17"}, ConsumerOptions{Holder: "mailer@host:18"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPartition(t)
			createQueue(t, p)
			suspect := queue.Suspects{All: 1, Last: 1}
			number := uint64(0)
			claim := func(o ConsumerOptions) (held queue.Suspects, done func()) {
				number++
				o.Consumer, o.Wake = number, func() {}
				consumer, _, err := p.Consume(t.Context(), 1, &protocol.SubscriptionSpec{Name: "q"}, o)
				require.NoError(t, err)
				isolation := queue.Isolation{Wanted: suspect}
				done = consumer.checkSuspects(&isolation)
				require.True(t, isolation.Checked)
				return isolation.Held, done
			}

			held, firstDone := claim(c.first)
			require.Zero(t, held)
			held, secondDone := claim(c.second)
			require.Equal(t, c.shared, held == suspect)

			firstDone()
			secondDone()
			held, _ = claim(c.second)
			require.Zero(t, held, "a claim ends with its request")
		})
	}
}
