package httpapi

import "github.com/millrace-mq/millrace/broker/api/jobs"

type busiestKeysInput struct {
	topicPath
	partialChoice
	Last  uint64 `query:"last" default:"100000" range:"1-100000" doc:"The number of messages in the sample."`
	Limit uint32 `query:"limit" default:"10" range:"1-100" doc:"The number of keys."`
}

type busiestKeys struct {
	jobs.KeySample
	omissions
}

func listBusiestKeys(a admin, in *busiestKeysInput) (out busiestKeys, err error) {
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	out.KeySample, err = jobs.BusiestKeys(a.ctx, a.Client, a.available, in.Topic, in.Last, int(in.Limit))
	return out, err
}
