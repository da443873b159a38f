package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestCancellingNeedsRightsAndIsAudited(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.topic("t", 1)
		root.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"retain":true}}`).has("settings.retain", "yes")
		root.fill("t", 2)
		s.as("viewer", password).do("POST"+q+"/job/cancel", `{"offset":0}`).problem(403, "DENIED", "group")
		root.do("POST"+q+"/job/cancel", `{}`).problem(400, "BAD_REQUEST", "exactly one")
		root.do("POST"+q+"/job/cancel", `{"offset":0,"topic_id":"12345"}`).problem(404, "UNKNOWN_JOB", "another topic")
		root.ok("POST"+q+"/job/cancel", `{"offset":0}`).has("error", "cancelled by root")
		root.ok("POST"+q+"/messages/cancel", selection("t/0@0", "t/0@1")).has("messages.*.outcome", "settled done")
		testenv.Sleep(time.Second)
		require.Regexp(t, `user=root.*what=MESSAGE_CANCEL on="t q 1 of partition 0 \[0\]"`, s.audit.String())
	})
}
