package client_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestRefusalIsReportedOnlyIfNoAttemptCanTakeEffect(t *testing.T) {
	const silence = protocol.OK
	for name, c := range map[string]struct {
		op      protocol.Opcode
		answers []protocol.Code
		want    protocol.Code
	}{
		"unanswered":               {protocol.OpTopicCreate, []protocol.Code{silence}, protocol.UnknownOutcome},
		"unanswered retry":         {protocol.OpTopicDelete, []protocol.Code{protocol.NoQuorum, silence}, protocol.UnknownOutcome},
		"timeout of a broker":      {protocol.OpSubscriptionPurge, []protocol.Code{protocol.Timeout}, protocol.UnknownOutcome},
		"refused retry":            {protocol.OpTopicAlter, []protocol.Code{protocol.UnknownOutcome, protocol.NoQuorum, protocol.Denied}, protocol.UnknownOutcome},
		"every attempt refused":    {protocol.OpTopicDelete, []protocol.Code{protocol.NoQuorum, protocol.Denied}, protocol.Denied},
		"unanswered retry of read": {protocol.OpTopicDescribe, []protocol.Code{protocol.NoQuorum, silence}, protocol.NoQuorum},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				script, done := clienttest.ListenWith(t, memnet.Listen), make(chan error, 1)
				go func() {
					cl, err := client.Open(t.Context(), script.Addr(), client.Dialer(memnet.Dial))
					if err == nil {
						err = errors.Join(raw.Of(cl).Ask(t.Context(), c.op, "t", nil, nil), cl.Close())
					}
					done <- err
				}()
				conn := script.Greet()
				for _, code := range c.answers {
					if r := conn.Request(c.op); code != silence {
						conn.Refuse(r, &protocol.Error{Code: code})
					}
				}
				err := <-done
				require.Equal(t, c.want, protocol.AsError(err).Code, err)
				require.Equal(t, c.want == protocol.NoQuorum, errors.Is(err, protocol.NoQuorum), err)
			})
		})
	}
}
