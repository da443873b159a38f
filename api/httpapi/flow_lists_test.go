package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestOpenFlowsOfAllPartitionsAreListedOldestFirst(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		a := on[0]
		a.createQueue("t", "q", "")
		var firsts []reply
		for _, partition := range []string{"5", "0", "1"} {
			a.ok("POST /v1/topics/t/messages?partition="+partition, "first")
			firsts = append(firsts, a.next("first"))
			testenv.Sleep(time.Second)
		}
		a.endOne(firsts[2], 0, "ack", `"then":[{"value":"later","delay":"1h"}]`)
		a.endOne(firsts[1], 0, "ack", fmt.Sprintf(`"then":[{"value":"a","key":%q},{"value":"b","key":%q}]`, keyOf(2), keyOf(4)))
		a.endOne(firsts[0], 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`, `{"value":"c"}`))
		testenv.Sleep(time.Second)
		const list = "GET" + q + "/flows"
		all := on[1].ok(list).has("flows.*.first", "t/5@0 t/0@0 t/1@0").has("flows.0.job", "t/5@0").has("next", "")
		all.has("flows.*.unsettled", "3 2 0").has("flows.*.delayed", "0 0 1").has("flows.*.batches", "1 0 0").has("flows.*.step", "2 2 2")
		page := on[2].ok(list+"?limit=2").has("flows.*.unsettled", "3 2")
		a.ok(list+"?after="+page.get("next")).has("flows.*.first", "t/1@0")
		a.do(list+"?after=x").problem(400, "BAD_REQUEST", "after")
		a.do("GET /v1/topics/t/queues/other/flows").problem(404, "UNKNOWN_SUBSCRIPTION", "")
	})
}

func TestUnfinishedPartsAreListedFirst(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		const typed = `{"value":"d","headers":[{"name":"x-job-type","value":"resize"}]}`
		a.endOne(a.startFlow(""), 0, "ack", batchOf(`{"value":"a"}`, `{"value":"b"}`, `{"value":"c"}`, typed))
		parts := a.next("a b c d")
		a.endOne(parts, 0, "ack")
		a.endOne(parts, 1, "dead")
		a.endOne(parts, 2, "ack")
		a.endOne(parts, 3, "ack", `"then":[{"value":"e"}]`)
		testenv.Sleep(time.Second)
		const list = "GET" + q + "/job/parts" + firstJob + "&unfinished_first=true&limit=2"
		page := a.ok(list).has("parts.*.state", "ready dead").has("parts.0.type", "resize")
		a.ok(list+"&after="+page.get("next")).has("parts.*.offset", "1 3").has("next", "")
	})
}
