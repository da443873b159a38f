package server_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

// invalidConfig is a process whose configuration file cannot be reloaded.
type invalidConfig struct{ service.Process }

func (invalidConfig) Draining() bool { return false }
func (invalidConfig) Config(bool) adminwire.ConfigReply {
	return adminwire.ConfigReply{Problems: []string{"unknown key"}}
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
			{protocol.OpConfig, "", &adminwire.Config{Reload: true}, ""},
			{protocol.OpSubscriptionPurge, "t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "missing"}, ""},
			{protocol.OpSubscriptionPurge, "t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"}, `what=SUBSCRIPTION_PURGE on="t q"`},
			{protocol.OpSubscriptionRewind, "t", &protocol.SubscriptionRewind{Partition: protocol.AllPartitions, Name: "q"}, `what=SUBSCRIPTION_REWIND on="t q"`},
			{protocol.OpRewindWithdraw, "t", &protocol.RewindWithdraw{Partition: protocol.AllPartitions, Name: "q"}, `what=REWIND_WITHDRAW on="t q"`},
			{protocol.OpSubscriptionDelete, "t", &protocol.SubscriptionName{Name: "q"}, `what=SUBSCRIPTION_DELETE on="t q"`},
			{protocol.OpSubscriptionCreate, "t", &protocol.SubscriptionSpec{Name: "all"}, ""},
			{protocol.OpSubscriptionCreate, "t", &protocol.SubscriptionSpec{Name: "q", Match: "type=a"}, `what=SUBSCRIPTION_FILTER on="t q type=a"`},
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

func TestAuditLogSaysDestroyedOnlyWhenDataIsRemoved(t *testing.T) {
	const day = 24 * 3600 * 1000
	set := func(id protocol.SettingID, value uint64) *protocol.TopicSettings {
		return &protocol.TopicSettings{{ID: id, Value: value}}
	}
	const alter, changed, destroyed = protocol.OpTopicAlter, "changed", "destroyed"
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		root.create("t")
		root.must(root.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		root.publish(root.open("t", 0).Handle, protocol.LevelDurable, "a", "b")
		purge := &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"}
		trim := &protocol.TopicTrim{Partition: protocol.AllPartitions, To: protocol.End}
		for i, step := range []struct {
			op   protocol.Opcode
			args message
			kind string
			why  string
		}{
			{protocol.OpSeek, &protocol.Seek{Group: "g", Items: []protocol.OffsetsItem{{Position: protocol.At(0)}}}, changed, ""},
			{protocol.OpMessageDead, &jobwire.Selection{Name: "q", Offsets: []uint64{0}}, changed, ""},
			{protocol.OpSubscriptionPurge, purge, destroyed, ""},
			{protocol.OpSubscriptionPurge, purge, changed, ""}, // the queue is empty
			{protocol.OpTopicTrim, trim, destroyed, ""},
			{protocol.OpTopicTrim, trim, changed, ""},

			{alter, set(protocol.SettingCompression, uint64(protocol.CompressionLZ4)), changed, ""},
			{alter, set(protocol.SettingRetention, 30*day), changed, ""},
			{alter, set(protocol.SettingRetention, 10*day), destroyed, "retention"},
			{alter, set(protocol.SettingRetention, 10*day), changed, ""},
			{alter, set(protocol.SettingRetention, 0), changed, ""},
			{protocol.OpTopicRedefine, &settingrules.TopicDefinition{Settings: *set(protocol.SettingRetention, 90*day)}, destroyed, "retention"},
			{protocol.OpTopicRedefine, &settingrules.TopicDefinition{}, changed, ""},
			{alter, set(protocol.SettingRetentionBytes, 1<<30), destroyed, "retention_bytes"},
			{alter, set(protocol.SettingTTL, day), destroyed, "ttl"},
			{alter, set(protocol.SettingRetentionPolicy, uint64(protocol.RetainInterest)), changed, ""},
			{alter, set(protocol.SettingRetentionPolicy, uint64(protocol.RetainLimits)), destroyed, "retention_policy"},
			{alter, set(protocol.SettingArchive, 1), changed, ""},
			{alter, set(protocol.SettingArchiveBytes, 1<<40), destroyed, "archive_bytes"},
			{alter, set(protocol.SettingArchive, 0), destroyed, "archive"},
			{alter, set(protocol.SettingDeleteRetention, day/2), changed, ""}, // the topic is not compacted
			{alter, set(protocol.SettingCleanup, uint64(protocol.CleanupDelete|protocol.CleanupCompact)), destroyed, "cleanup"},
			{alter, set(protocol.SettingDeleteRetention, 0), destroyed, "delete_retention"},
			{alter, set(protocol.SettingCleanup, uint64(protocol.CleanupCompact)), changed, ""},
			{alter, set(protocol.SettingRetention, day), changed, ""}, // retention no longer applies
		} {
			before := len(s.log.about(step.kind))
			root.must(root.call(step.op, 0, 0, "t", step.args))
			testenv.Sleep(0)
			added := s.log.about(step.kind)[before:]
			require.Len(t, added, 1, "step %d, %s, must be audited as %s", i, step.op, step.kind)
			_, why, _ := strings.Cut(added[0], `why="removes messages by `)
			require.Equal(t, step.why, strings.TrimRight(why, "\"\n"), "step %d", i)
		}
	})
}
