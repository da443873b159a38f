package protocol_test

import (
	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

var (
	cronSpec = cronwire.Spec{Name: "report", Expression: "0 9 * * MON", Zone: "Europe/Berlin", Missed: cronwire.MissedAll, Lane: LaneHigh,
		HasKey: true, Key: "k", Headers: "\x01\x00\x01hv", HasValue: true, Value: "run"}
	cronInfo = cronwire.Info{Spec: cronSpec, Partition: 2, Last: at, Fired: 7, Skipped: 1, Next: []uint64{at + 604_800_000_000_000}}
	cronFire = cronwire.FireRecord{Name: "report", Time: at, Skipped: 1, Ticket: cronwire.TicketBit | at/1000, Partition: 2}
)

func cronVectors() []vector {
	call := func(op Opcode, m message) request {
		return request{Opcode: op, Correlation: 1, Key: "orders", Message: m}
	}
	paused := cronwire.Info{Spec: cronSpec, Paused: true, Partition: 2}
	return []vector{
		{"cron-put", "every Monday at 09:00 in Berlin", call(OpCronPut, &cronSpec)},
		{"cron-put-reply", "it already had this definition", response{Opcode: OpCronPut, Correlation: 1, Message: &cronwire.PutReply{Info: cronInfo}}},
		{"cron-list", "the first page, with one upcoming time each", call(OpCronList, &cronwire.List{Times: 1})},
		{"cron-list-reply", "one schedule", response{Opcode: OpCronList, Correlation: 1, Items: 1, Message: &cronwire.ListReply{Items: []cronwire.Info{cronInfo}}}},
		{"cron-pause", "pause it", call(OpCronPause, &cronwire.Pause{Name: "report", Paused: true})},
		{"cron-pause-reply", "it is paused", response{Opcode: OpCronPause, Correlation: 1, Message: &paused}},
		{"cron-delete", "remove it", call(OpCronDelete, &cronwire.Delete{Name: "report"})},
		{"cron-delete-reply", "it is removed", response{Opcode: OpCronDelete, Correlation: 1}},
		{"cron-declare", "revision 2 removes it", call(OpCronDeclare, &cronwire.Declaration{Spec: cronwire.Spec{Name: "report"}, Revision: 2, Remove: true})},
		{"cron-declare-reply", "revision 3 is in force", response{Opcode: OpCronDeclare, Correlation: 1, Message: &cronwire.DeclareReply{Revision: 3, Info: cronInfo}}},
		{"control-cron", "the schedule was created", control(ControlCron, &cronwire.Record{After: at, Spec: cronSpec})},
		{"control-cron-fire", "an occurrence goes to partition 2", control(ControlCronFire, &cronFire)},
	}
}

func cronSamples() map[string]message {
	return map[string]message{"CronSpec": new(cronSpec), "CronInfo": new(cronInfo), "CronPutReply": &cronwire.PutReply{Created: true, Changed: true, Info: cronInfo},
		"CronList": &cronwire.List{Name: "n", After: "a", Times: 1}, "CronListReply": &cronwire.ListReply{More: true, Items: []cronwire.Info{cronInfo}},
		"CronPause": &cronwire.Pause{Name: "n", Paused: true}, "CronDelete": &cronwire.Delete{Name: "n"},
		"CronRecord": &cronwire.Record{Paused: true, After: 1, Spec: cronSpec}, "CronFireRecord": new(cronFire)}
}
