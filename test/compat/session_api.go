package compat

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
)

// apiRequests uses the basic HTTP routes of a standalone broker. A line is the method, the path below /v1, and
// a body. RECEIPT and TICKET stand for the last ones that were returned.
var apiRequests = []string{
	`POST /topics {"name":"web","settings":{"partitions":2}}`,
	`PATCH /topics/web {"settings":{"max_backlog":100}}`,
	`POST /topics/web/queues {"name":"q","settings":{"max_attempts":3}}`,
	`PATCH /topics/web/queues/q {"settings":{"visibility":"1m"}}`,
	`POST /topics/web/messages?key=k&partition=0&header=source:web&priority=high one`,
	`GET /topics/web/messages?from=start`,
	`GET /topics/web/queues/q/messages`,
	`GET /topics/web/backlog`,
	`POST /topics/web/queues/q/pause`,
	`POST /topics/web/queues/q/resume`,
	`POST /topics/web/queues/q/receive {"wait":"30s"}`,
	`POST /topics/web/queues/q/extend {"receipts":["RECEIPT"],"visibility":"2m"}`,
	`POST /topics/web/queues/q/release {"receipts":["RECEIPT"]}`,
	`POST /topics/web/queues/q/receive {"wait":"30s"}`,
	`POST /topics/web/queues/q/nack {"receipts":["RECEIPT"],"delay":"1ms","reason":"again"}`,
	`POST /topics/web/queues/q/receive {"wait":"30s"}`,
	`POST /topics/web/queues/q/ack-and-publish {"receipts":["RECEIPT"],"messages":[{"topic":"web","partition":0,"value":"two"}]}`,
	`POST /topics/web/queues/q/ack-and-publish {"receipts":["RECEIPT"],"messages":[{"topic":"web","value":"repeated"}]}`,
	`POST /topics/web/queues/q/receive {"wait":"30s"}`,
	`POST /topics {"name":"web.dlq","settings":{"partitions":2},"if_missing":true}`,
	`POST /topics/web/queues/q/dead {"receipts":["RECEIPT"],"reason":"bad"}`,
	`GET /topics/web.dlq/messages?from=start&wait=30s`,
	`GET /topics/web/dead-letters`,
	`GET /topics/web/dead-letters/reasons`,
	`POST /topics/web/dead-letters/drop {"all":true,"preview":true}`,
	`POST /topics/web/dead-letters/redrive {"all":true}`,
	`POST /topics/web/queues/q/receive {"wait":"30s"}`,
	`POST /topics/web/queues/q/ack {"receipts":["RECEIPT"]}`,
	`GET /topics/web/trace?partition=0&offset=0`,
	`POST /topics/web/publish {"value":"aGk=","partition":1,"delay":"1h"}`,
	`GET /topics/web/delayed`,
	`PATCH /topics/web/delayed/1/TICKET {"delay":"2h"}`,
	`POST /topics/web/delayed/1/TICKET/deliver`,
	`POST /topics/web/messages?partition=1&delay=1h never`,
	`DELETE /topics/web/delayed/1/TICKET`,
	`POST /transactions {"messages":[{"topic":"web","value":"a"},{"topic":"jobs","value":"b"}]}`,
	`PUT /topics/web/cron/leap {"cron":"0 9 29 2 *","zone":"Europe/Berlin","key":"k","value":"v"}`,
	`GET /topics/web/cron`,
	`GET /topics/web/cron/leap`,
	`POST /topics/web/cron/leap/pause`,
	`POST /topics/web/cron/leap/resume`,
	`DELETE /topics/web/cron/leap`,
	`GET /queues`,
	`GET /topics/web/queues`,
	`GET /topics/web/queues/q`,
	`DELETE /topics/web/queues/q`,
	`GET /topics?limit=1`,
	`GET /topics/web`,
	`POST /groups/web/seek {"topic":"web","to":"start"}`,
	`GET /groups`,
	`GET /groups/web`,
	`DELETE /groups/web`,
	`POST /topics/prices/compact {"preview":true}`,
	`POST /topics/web/trim {"before":"end"}`,
	`DELETE /topics/web`,
	`GET /topics/web`,
	`GET /topics?limit=0`,
	`GET /settings`,
	`GET /health`,
	`GET /stats`,
	`GET /me?topic=jobs`,
	`POST /login {"user":"admin","password":"` + adminPassword + `"}`,
	`POST /login {"user":"admin","password":"wrong"}`,
	`POST /logout`,
}

// requestsSchemas uses the routes of schemas, searches and overviews.
var requestsSchemas = []string{
	`POST /topics {"name":"bills"}`,
	`POST /topics/bills/queues {"name":"q"}`,
	`POST /topics/bills/publish {"text":"1"}`,
	`POST /topics/bills/messages?key=bill []`,
	`POST /topics/bills/schema/check {"schema":` + sessionSchema + `}`,
	`PUT /topics/bills/schema {"schema":` + sessionSchema + `}`,
	`POST /topics/bills/messages []`,
	`GET /topics/bills/schema`,
	`GET /schemas`,
	`DELETE /topics/bills/schema`,
	`POST /topics/bills/messages?key=bill&delay=1h 2`,
	`GET /topics/bills/delayed/messages`,
	`GET /search?key=bill`,
	`PUT /topics/bills/cron/leap {"cron":"0 9 29 2 *","value":3}`,
	`GET /cron`,
	`GET /topics/bills/queues/q/activity`,
	`GET /topics/bills/queues/q/history`,
	`GET /overview`,
	`GET /overview/history`,
	`POST /topics/bills/queues/q/messages/retry {"messages":["bills/0@0"]}`,
	`POST /topics/bills/queues/q/messages/purge {"messages":["bills/0@0"]}`,
	`POST /topics/bills/queues/q/messages/dead-letter {"messages":["bills/0@1"]}`,
	`POST /topics/bills/queues/q/purge`,
}

// requestsJobs uses the routes of snoozes and results.
var requestsJobs = []string{
	`POST /topics/mail/messages two`,
	`POST /topics/mail/queues/senders/receive {"wait":"30s"}`,
	`GET /topics/mail/queues/senders/job?partition=0&offset=1`,
	`POST /topics/mail/queues/senders/snooze {"receipts":["RECEIPT"],"delay":"1ms"}`,
	`POST /topics/mail/queues/senders/receive {"wait":"30s"}`,
	`POST /topics/mail/queues/senders/ack {"receipts":["RECEIPT"],"result":"sent"}`,
	`GET /topics/mail/queues/senders/job?partition=0&offset=1&wait=30s`,
	`GET /topics/mail/queues/senders/job?id=missing`,
	`GET /groups/billing/activity`,
}

// requestsKeys uses the routes of batches of requests, and cancels jobs.
var requestsKeys = []string{
	`POST /topics/edits/queues {"name":"web"}`,
	`POST /topics/edits/batch {"value":"one","id":"one"}`,
	`POST /topics/edits/queues/web/receive {"max":1,"wait":"30s"}`,
	`POST /topics/edits/queues/web/settle {"max":1,"items":[{"receipt":"RECEIPT","action":"ack","result_error":"too large"}]}`,
	`POST /jobs/wait {"wait":"30s","jobs":[{"topic":"edits","queue":"web","partition":0,"offset":0}]}`,
	`POST /topics/edits/queues/web/job/cancel {"id":"one"}`,
	`POST /topics/edits/queues/web/messages/cancel {"messages":["edits/0@2"]}`,
	`POST /topics/edits/messages?key=page&header=source:web&delay=1h later`,
	`GET /topics/edits/delayed/0/TICKET`,
	`GET /binding?operation=purgeQueue&topic=edits&name=web`,
}

// requestsFlows uses the routes of flows. It leaves a chain whose batch has one unfinished part. LARGE stands
// for a large result.
var requestsFlows = []string{
	`POST /topics {"name":"albums"}`,
	`POST /topics/albums/queues {"name":"makers"}`,
	`POST /topics/albums/messages?max_attempts=3 album`,
	`POST /topics/albums/queues/makers/receive {"max":1,"wait":"30s"}`,
	`POST /topics/albums/queues/makers/extend {"receipts":["RECEIPT"],"progress":"half"}`,
	`GET /topics/albums/queues/makers/job?partition=0&offset=0`,
	`POST /topics/albums/queues/makers/ack {"receipts":["RECEIPT"],"then":[{"value":"split"}]}`,
	`POST /topics/albums/queues/makers/receive {"max":1,"wait":"30s"}`,
	`POST /topics/albums/queues/makers/ack {"receipts":["RECEIPT"],"batch":{"parts":[{"value":"a"},{"value":"b"},{"value":"c"}],"callback":{"value":"bind"}}}`,
	`POST /topics/albums/queues/makers/receive {"max":1,"wait":"30s"}`,
	`POST /topics/albums/queues/makers/ack {"receipts":["RECEIPT"],"result":"small"}`,
	`POST /topics/albums/queues/makers/receive {"max":1,"wait":"30s"}`,
	`POST /topics/albums/queues/makers/ack {"receipts":["RECEIPT"],"result":"LARGE"}`,
	`GET /topics/albums/queues/makers/job?partition=0&offset=3&wait=30s`,
	`GET /topics/albums/queues/makers/job?partition=0&offset=0&follow=true`,
	`GET /topics/albums/queues/makers/job/parts?partition=0&offset=1`,
	`GET /topics/albums/queues/makers/job/flow?partition=0&offset=0`,
	`GET /topics/transfers/open-transactions`,
}

// requestsFilters uses the routes of filters. It leaves an open batch with a dead part.
var requestsFilters = []string{
	`POST /topics {"name":"payments"}`,
	`POST /topics {"name":"prints"}`,
	`POST /topics {"name":"prints.dlq"}`,
	`POST /topics/prints/queues {"name":"printers","match":"type=order","settings":{"inherit_key":true}}`,
	`POST /topics/prints/messages?key=tenant&header=type:order poster`,
	`POST /topics/prints/messages?header=type:other ignored`,
	`GET /topics/prints/queues/printers/job?partition=0&offset=1`,
	`POST /topics/prints/queues/printers/receive {"match":"type=other"}`,
	`POST /topics/prints/queues/printers/receive {"max":1,"wait":"30s","match":"type=order"}`,
	`POST /topics/prints/queues/printers/ack {"receipts":["RECEIPT"],"batch":{"parts":[{"value":"a"},{"value":"b"}],"callback":{"value":"frame"}}}`,
	`POST /topics/prints/queues/printers/receive {"max":1,"wait":"30s"}`,
	`POST /topics/prints/queues/printers/dead {"receipts":["RECEIPT"],"reason":"smudged"}`,
	`GET /topics/prints/queues/printers/job?partition=0&offset=2&wait=30s`,
	`GET /topics/prints/queues/printers/job/parts?partition=0&offset=0&unfinished_first=true`,
	`GET /topics/prints/queues/printers/flows`,
	`PATCH /topics/prints/queues/printers {"match":"type=order,reprint"}`,
}

// requestsRewinds uses the routes of revisions and rewinds. Its rewind waits for a running job.
var requestsRewinds = []string{
	`POST /topics {"name":"views","settings":{"revision":2}}`,
	`POST /topics {"name":"views","settings":{"revision":1,"retention":"1d"},"if_missing":true}`,
	`POST /topics/views/queues {"name":"counters","match":"type=view,click","settings":{"revision":2}}`,
	`POST /topics/views/messages?header=type:view page`,
	`POST /topics/views/queues/counters/receive {"max":1,"wait":"30s","match":"type=view","revision":1}`,
	`POST /topics/views/queues/counters/ack {"receipts":["RECEIPT"],"publish":[{"topic":"views","value":"emitted","headers":{"type":"click"}}]}`,
	`POST /topics/views/queues/counters/receive {"max":1,"wait":"30s"}`,
	`POST /topics/views/queues/counters/rewind {"to":"start","preview":true}`,
	`POST /topics/views/queues/counters/rewind {"to":0,"partition":0}`,
	`POST /topics/views/queues/counters/ack {"receipts":["RECEIPT"]}`,
	`POST /topics/views/queues/counters/receive {"wait":"30s","max":1}`,
	`PATCH /topics/views/queues/counters {"match":"type=view","settings":{"revision":3}}`,
	`POST /topics/views/queues/counters/filter-backlog {"dry_run":true}`,
	`POST /topics/views/queues/counters/filter-backlog`,
	`PUT /topics/views/cron/leap {"cron":"0 9 29 2 *","value":"v","revision":2}`,
	`PUT /topics/views/cron/leap {"cron":"0 9 29 2 *","value":"old","revision":1}`,
	`DELETE /topics/views/cron/leap?revision=3`,
}

// requestsDeclarations uses complete declarations, previews, and the routes about one queue's workers and ended jobs.
var requestsDeclarations = []string{
	`POST /topics {"name":"tours"}`,
	`POST /topics {"name":"tours.dlq"}`,
	`PATCH /topics/tours {"settings":{"retention":"30d"},"complete":true}`,
	`POST /topics/tours/queues {"name":"guides","settings":{"max_attempts":3}}`,
	`PATCH /topics/tours/queues/guides {"settings":{"visibility":"1m"},"complete":true}`,
	`POST /topics/tours/messages?header=type:walk first`,
	`GET /topics/tours/messages?from=start&match=type=walk`,
	`GET /topics/tours/queues/guides/job?partition=0&offset=0&wait=30s&require_worker=true`,
	`POST /topics/tours/queues/guides/receive {"max":1,"wait":"30s","consumer":"ann"}`,
	`POST /topics/tours/queues/guides/ack {"receipts":["RECEIPT"],"result":"walked"}`,
	`GET /topics/tours/queues/guides/job?partition=0&offset=0&wait=30s`,
	`GET /topics/tours/queues/guides/finished?state=acked`,
	`POST /topics/tours/messages second`,
	`POST /topics/tours/queues/guides/receive {"max":1,"wait":"30s","consumer":"ann"}`,
	`POST /topics/tours/queues/guides/rewind {"to":"start"}`,
	`POST /topics/tours/queues/guides/withdraw-rewind {"preview":true}`,
	`POST /topics/tours/queues/guides/withdraw-rewind`,
	`POST /topics/tours/queues/guides/dead {"receipts":["RECEIPT"],"reason":"rain"}`,
	`GET /topics/tours.dlq/messages?from=start&wait=30s`,
	`POST /topics/tours/queues/guides/redrive {"reason":"rain"}`,
	`POST /topics/tours/queues/guides/leave {"consumer":"ann"}`,
	`PATCH /topics/tours {"settings":{"retention":"1s"},"preview":true}`,
	`POST /topics/prices/compact {"wait":true}`,
}

// requestsTenants uses key_rate, the routes that show a topic's newest messages and busiest keys, the preview of a
// queue's deletion, and a schedule that is run by hand.
var requestsTenants = []string{
	`POST /topics {"name":"calls"}`,
	`POST /topics/calls/queues {"name":"dialers","settings":{"key_rate":"2/s"}}`,
	`POST /topics/calls/messages?key=ann first`,
	`GET /topics/calls/newest`,
	`GET /topics/calls/keys`,
	`GET /topics/calls/queues/dialers/deletion`,
	`PUT /topics/calls/cron/leap {"cron":"0 9 29 2 *","value":"v"}`,
	`POST /topics/calls/cron/leap/run`,
}

// memberRequests are the routes that need a cluster. NODE stands for the member's client address.
var memberRequests = []string{`GET /cluster`, `POST /cluster/transfer {"topic":"replicated","partition":0,"to":"NODE"}`}

var (
	receipt     = regexp.MustCompile(`"receipt":"([^"]+)"`)
	apiTicket   = regexp.MustCompile(`"ticket":(\d+)`)
	problemCode = regexp.MustCompile(`"code":"(\w+)"`)
)

// requests sends the lines to the HTTP API at addr, and lists the status, media type and fields of each response.
func (s *session) requests(addr string, lines []string) error {
	for _, line := range lines {
		method, rest, _ := strings.Cut(s.expand(line), " ")
		path, content, _ := strings.Cut(rest, " ")
		answer, text, err := fetch(method, addr, "/v1"+path, content)
		if err != nil {
			return err
		}
		s.remember("RECEIPT", receipt, text)
		s.remember("TICKET", apiTicket, text)
		source := "API " + line
		s.facts.add("%s: %d %s", source, answer.StatusCode, answer.Header.Get("Content-Type"))
		if m := problemCode.FindStringSubmatch(text); m != nil {
			s.facts.add("%s: error code %s", source, m[1])
		}
		// The fields of these depend on when the broker last took a sample. The OpenAPI document lists them all.
		if path != "/overview" && path != "/groups/billing/activity" && !strings.HasSuffix(path, "/history") {
			s.facts.AddFields(source, text)
		}
	}
	return nil
}

// describedAPI lists the OpenAPI document that the broker serves.
func (s *session) describedAPI(addr string) error {
	_, text, err := fetch(http.MethodGet, addr, "/v1/openapi.json", "")
	if err != nil {
		return err
	}
	described, err := OpenAPI([]byte(text))
	for fact := range described {
		s.facts.add("OpenAPI %s", fact)
	}
	return err
}

// fetch makes one HTTP request, and returns the response with its body. It uses the HTTP API as the user admin.
func fetch(method, addr, path, content string) (*http.Response, string, error) {
	req, err := http.NewRequest(method, "http://"+addr+path, strings.NewReader(content))
	if err != nil {
		return nil, "", err
	}
	if strings.HasPrefix(path, "/v1/") {
		req.SetBasicAuth("admin", adminPassword)
	}
	if strings.HasPrefix(content, "{") {
		req.Header.Set("Content-Type", "application/json")
	}
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	answer, err := client.Do(req)
	if err != nil {
		return nil, "", err
	}
	text, err := io.ReadAll(answer.Body)
	if err := errors.Join(err, answer.Body.Close()); err != nil {
		return nil, "", fmt.Errorf("%s %s: %w", method, path, err)
	}
	return answer, string(text), nil
}
