package httpapi

import (
	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/client"
)

type rewindInput struct {
	queuePath
	partitionChoice
	To      position `json:"to" required:"yes" doc:"The first message to deliver again, in each partition."`
	Preview bool     `query:"preview" json:"preview" doc:"Report without changing anything."`
}

func rewindQueue(a admin, in *rewindInput) (manage.RewindResult, error) {
	return manage.Rewind(a.ctx, a.Client, client.Rewind{Topic: in.Topic, Queue: in.Queue, To: in.To.at(a.now()), Partition: in.Partition, Preview: in.Preview})
}

type withdrawRewindInput struct {
	queuePath
	partitionChoice
	Preview bool `query:"preview" json:"preview" doc:"Report without changing anything."`
}

func withdrawRewind(a admin, in *withdrawRewindInput) (manage.WithdrawalResult, error) {
	return manage.WithdrawRewind(a.ctx, a.Client, client.RewindWithdrawal{Topic: in.Topic, Queue: in.Queue, Partition: in.Partition, Preview: in.Preview})
}
