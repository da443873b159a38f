package operation_test

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestEveryRowHasEveryColumn(t *testing.T) {
	for _, row := range operation.Table {
		for field, value := range reflect.ValueOf(row).Fields() {
			if field.Type.Kind() == reflect.Uint8 {
				require.False(t, value.IsZero(), "%s has no %s", row.Name, field.Name)
			}
		}
		require.Equal(t, row, *operation.Of(row.Opcode))
		require.False(t, row.Repeat == operation.IfFlagged && row.Flags == 0, "%s has no flag to be repeated with", row.Name)
		require.False(t, row.Route >= operation.Refreshed && !row.Handler.InService(), "%s: other nodes execute only what the service serves", row.Name)
		require.False(t, row.Scope == operation.Unscoped && row.Handler.InService() && row.Right != operation.Session, "%s: nothing would check its right", row.Name)
		require.False(t, row.Level > 0 && !row.Handler.InService(), "%s: only the service checks the level", row.Name)
		if row.FlagRight != operation.None {
			require.NotZero(t, row.Flags, "%s has no flag that could need a right", row.Name)
		}
		if row.Named != operation.NoName || row.FlagRight != operation.None {
			require.Contains(t, []operation.Scope{operation.Topic, operation.Group, operation.HandleTopic, operation.Cluster, operation.Transaction}, row.Scope, "%s: nothing would check its arguments", row.Name)
		}
	}
	require.Zero(t, *operation.Of(uint16(0x110)), "not the row of 0x10")
}

func TestArgumentsBeginAsTheirRowSays(t *testing.T) {
	for _, row := range operation.Table {
		var fields []annotate.MessageField
		if args := annotate.ArgsOf(protocol.Opcode(row.Opcode)); args != nil {
			fields = args.Fields
		}
		if row.Route == operation.OnePartition || row.Route == operation.EachPartition {
			require.Equal(t, "partition u32", fields[0].Name+" "+fields[0].Type, row.Name)
			fields = fields[1:]
		}
		if row.Named != operation.NoName && row.Named != operation.Custom {
			require.Contains(t, []string{"name str", "group str", "queue str", "spec cronspec"}, fields[0].Name+" "+fields[0].Type, row.Name)
		}
		if row.Route == operation.EachPartition {
			require.Equal(t, "CleanupReply", annotate.ResultOf(protocol.Opcode(row.Opcode)).Name, row.Name)
		}
	}
}

func TestFlagsAreThoseOfPackageProtocol(t *testing.T) {
	flags := map[protocol.Opcode]uint16{
		protocol.OpTopicCreate: protocol.CreateIfMissing, protocol.OpTopicDelete: protocol.DeleteForce,
		protocol.OpTopicAlter:         uint16(settingrules.ReorderAll),
		protocol.OpTopicDescribe:      protocol.DescribeIdentity | protocol.DescribeCleanup,
		protocol.OpScheduleCancel:     protocol.CancelFreeIDs | protocol.CancelOne,
		protocol.OpSubscriptionPurge:  protocol.PurgeDelayed,
		protocol.OpBacklogFilter:      protocol.CleanupPreview,
		protocol.OpRewindWithdraw:     protocol.CleanupPreview,
		protocol.OpSubscriptionRewind: protocol.CleanupPreview,
		protocol.OpOffsets:            protocol.OffsetsHistory | protocol.OffsetsUnconfirmed | txn.OffsetsVisibleEnd | txn.OffsetsUncommitted, protocol.OpCommitted: txn.CommittedStable,
		protocol.OpCommit: protocol.CommitMonotonic, protocol.OpTopicTrim: protocol.CleanupPreview | protocol.CleanupExact,
		protocol.OpTopicCompact: protocol.CleanupPreview, protocol.OpSubscriptionCreate: protocol.SubscriptionIfMissing | protocol.SubscriptionAlter | protocol.SubscriptionComplete | protocol.SubscriptionDiscard,
		protocol.OpCronPut: protocol.CronOwner | protocol.CronRevision, protocol.OpCronList: protocol.CronOwner | protocol.CronRevision,
		protocol.OpCronPause: protocol.CronOwner | protocol.CronRevision, protocol.OpCronDeclare: protocol.CronOwner | protocol.CronRevision,
		protocol.OpGroupList: protocol.GroupsComplete, protocol.OpGroupDescribe: protocol.GroupsComplete | protocol.GroupsRestore,
	}
	for _, row := range operation.Table {
		require.Equal(t, flags[protocol.Opcode(row.Opcode)], row.Flags, row.Name)
	}
}
