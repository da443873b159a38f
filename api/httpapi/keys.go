package httpapi

import (
	"fmt"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/protocol"
)

// maxKeyCounts bounds the counts that run at once, because their tables of keys are outside the memory budget.
const maxKeyCounts = 2

type busiestKeysInput struct {
	topicPath
	partialChoice
	Last  uint64 `query:"last" default:"100000" range:"1-100000" doc:"The most messages in the sample."`
	Limit uint32 `query:"limit" default:"10" range:"1-100" doc:"The number of keys."`
}

type busiestKeys struct {
	jobs.KeySample
	omissions
}

func listBusiestKeys(a admin, in *busiestKeysInput) (out busiestKeys, err error) {
	running := a.keyCounts.Add(1)
	defer a.keyCounts.Add(-1)
	if running > maxKeyCounts {
		detail := fmt.Sprintf("this node is already counting keys for %d requests", maxKeyCounts)
		return out, &protocol.Error{Code: protocol.Throttled, Detail: detail, Hint: "try again in a few seconds"}
	}
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	out.KeySample, err = jobs.BusiestKeys(a.ctx, a.Client, a.available, in.Topic, in.Last, int(in.Limit))
	return out, err
}
