package httpapi

import (
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
)

type rewindInput struct {
	queuePath
	partitionChoice
	To      position `json:"to" required:"yes" doc:"The first message to deliver again, in each partition."`
	Preview bool     `query:"preview" json:"preview" doc:"Report without changing anything."`
	AtMost  *uint64  `query:"at_most" json:"at_most" doc:"The total of a preview. If more jobs would run again by now, the request fails with FENCED."`
}

func rewindQueue(a admin, in *rewindInput) (manage.RewindResult, error) {
	r := client.Rewind{Topic: in.Topic, Queue: in.Queue, To: in.To.at(a.now()), Partition: in.Partition}
	err := checkAtMost(in.AtMost, func() (uint64, error) {
		r.Preview = true
		now, err := manage.Rewind(a.ctx, a.Client, r)
		return now.Total, err
	})
	if err != nil {
		return manage.RewindResult{}, err
	}
	r.Preview = in.Preview
	return manage.Rewind(a.ctx, a.Client, r)
}

type withdrawRewindInput struct {
	queuePath
	partitionChoice
	Preview bool `query:"preview" json:"preview" doc:"Report without changing anything."`
}

func withdrawRewind(a admin, in *withdrawRewindInput) (manage.WithdrawalResult, error) {
	return manage.WithdrawRewind(a.ctx, a.Client, client.RewindWithdrawal{Topic: in.Topic, Queue: in.Queue, Partition: in.Partition, Preview: in.Preview})
}
