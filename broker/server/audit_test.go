package server_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/operator"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/internal/message/schemawire"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/operate"
)

// invalidConfig is a process whose configuration file cannot be reloaded.
type invalidConfig struct{ operator.Process }

func (invalidConfig) Draining() bool { return false }
func (invalidConfig) Config(bool) operate.ConfigReply {
	return operate.ConfigReply{Problems: []string{"unknown key"}}
}

func TestAuditLogRecordsWhatHappened(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Process = invalidConfig{} })
		root := s.as("root")
		root.must(root.call(protocol.OpTopicCreate, 0, 0, "t", &protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}))
		root.must(root.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		start := []protocol.OffsetsItem{{Position: protocol.At(0)}}
		for _, step := range []struct {
			op   protocol.Opcode
			key  string
			args message
			want string // empty = no record
		}{
			{protocol.OpGroupDelete, "g", nil, ""},
			{protocol.OpSeek, "t", &protocol.Seek{Group: "g", Flags: protocol.SeekPreview, Items: start}, ""},
			{protocol.OpSeek, "t", &protocol.Seek{Group: "g", Items: start}, `what=SEEK on="t g"`},
			{protocol.OpGroupDelete, "g", nil, "what=GROUP_DELETE on=g"},
			{protocol.OpOffsetDelete, "t", &protocol.Committed{Group: "g"}, ""},
			{protocol.OpSeek, "t", &protocol.Seek{Group: "g", Items: start}, `what=SEEK on="t g"`},
			{protocol.OpOffsetDelete, "t", &protocol.Committed{Group: "g"}, `what=OFFSET_DELETE on="t g"`},
			{protocol.OpScheduleCancel, "t", &protocol.ScheduleTicket{Index: 99}, ""},
			{protocol.OpTopicTrim, "t", &protocol.TopicTrim{Partition: protocol.AllPartitions, To: protocol.At(99)}, ""},
			{protocol.OpConfig, "", &operate.Config{Reload: true}, ""},
			{protocol.OpSubscriptionPurge, "t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "missing"}, ""},
			{protocol.OpSubscriptionPurge, "t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"}, `what=SUBSCRIPTION_PURGE on="t q"`},
			{protocol.OpSubscriptionDelete, "t", &protocol.SubscriptionName{Name: "q"}, `what=SUBSCRIPTION_DELETE on="t q"`},
			{protocol.OpCronPut, "t", &cronwire.Spec{Name: "c", Expression: "@daily"}, `what=CRON_PUT on="t c"`},
			{protocol.OpCronPause, "t", &cronwire.Pause{Name: "c", Paused: true}, `what=CRON_PAUSE on="t c"`},
			{protocol.OpCronPause, "t", &cronwire.Pause{Name: "c"}, `what=CRON_RESUME on="t c"`},
			{protocol.OpSchemaPut, "t", &schemawire.Put{Document: "true"}, "what=SCHEMA_PUT on=t"},
			{protocol.OpSchemaGet, "t", &schemawire.Get{}, ""},
			{protocol.OpSchemaDelete, "t", nil, "what=SCHEMA_DELETE on=t"},
			{protocol.OpTokenPut, "root", &access.TokenPut{ID: "k", Hash: strings.Repeat("h", 32)}, `what=TOKEN_PUT on="root k"`},
			{protocol.OpTokenPut, "root", &access.TokenPut{ID: "k"}, `what=TOKEN_REVOKE on="root k"`},
		} {
			changed, destroyed := len(s.log.about("changed")), len(s.log.about("destroyed"))
			root.must(root.call(step.op, 0, 0, step.key, step.args))
			testenv.Sleep(0)
			added := strings.Join(append(s.log.about("changed")[changed:], s.log.about("destroyed")[destroyed:]...), "\n")
			require.Equal(t, step.want != "", added != "", "%s: %s", step.op, added)
			require.Contains(t, added, step.want)
		}
	})
}
