package behavior

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/node/api"
)

func TestBehaviorOverHTTP(t *testing.T) {
	routes := []Route{{Name: "messages", Send: func(ctx context.Context, e Endpoint, key, value string) error {
		_, err := httpDriver{}.Publish(ctx, e, Message{Key: key, Value: value})
		return err
	}}}
	for _, r := range []struct {
		name, method, path, contentType string
		body                            string // with the key and the value's field
		text, base64                    string // names of that field
	}{
		{"publish", "POST", topicPath + "/publish", "", `{"key":%q,%s}`, "text", "value"},
		{"batch", "POST", topicPath + "/messages", "application/x-ndjson", `{"key":%q,%s}`, "value", "value_base64"},
		{"transaction", "POST", "/v1/transactions", "", `{"messages":[{"topic":"` + Topic + `","key":%q,%s}]}`, "value", "value_base64"},
		{"cron", "PUT", topicPath + "/cron/KEY", "", `{"every":"1s","key":%q,%s}`, "value", "value_base64"},
	} {
		send := func(field string, encode func(string) string) func(context.Context, Endpoint, string, string) error {
			return func(ctx context.Context, e Endpoint, key, value string) error {
				body := fmt.Sprintf(r.body, key, fmt.Sprintf("%q:%s", field, marshal(encode(value))))
				return request{r.method, strings.Replace(r.path, "KEY", key, 1), body, headers{"Content-Type": r.contentType}}.call(ctx, e, nil)
			}
		}
		routes = append(routes,
			Route{Name: r.name + "-text", Accepts: utf8.ValidString, Send: send(r.text, func(v string) string { return v })},
			Route{Name: r.name + "-base64", Send: send(r.base64, func(v string) string { return base64.StdEncoding.EncodeToString([]byte(v)) })})
	}
	Run(t, Interface{Column: "HTTP", Driver: httpDriver{}, Status: statusOverHTTP, Ask: askOverHTTP, Declare: declareOverHTTP, Routes: routes, Flows: true,
		Lacks: map[Feature]string{Outages: "that is up to the program; the Python and TypeScript clients do it"},
		Serve: func(n *node.Node, l net.Listener) { api.Serve(n, l) }})
}

type httpDriver struct{}

const topicPath = "/v1/topics/" + Topic

type fields map[string]any

func marshal(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(text)
}

type request struct {
	method, path, body string
	headers            headers
}

// headers with an empty value are not sent.
type headers map[string]string

func post(path string, body fields) request {
	return request{method: "POST", path: path, body: marshal(body)}
}

// problem is an error response.
type problem struct {
	status int
	body   string
}

func (p *problem) Error() string { return fmt.Sprint(p.status, " ", p.body) }

// passing reports whether docs/applications/http.md lets a client repeat a request after this error.
func passing(err error) bool {
	p, answered := errors.AsType[*problem](err)
	return err != nil && (!answered || p.status == http.StatusTooManyRequests || p.status >= 500)
}

// open sends the request to the first node that accepts a connection.
func (r request) open(ctx context.Context, e Endpoint) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, r.method, "http://localhost"+r.path, strings.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	for name, value := range r.headers {
		if value != "" {
			req.Header.Set(name, value)
		}
	}
	response, err := e.Transport().RoundTrip(req)
	if err != nil || response.StatusCode/100 == 2 {
		return response, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return nil, errors.Join(&problem{response.StatusCode, string(body)}, err)
}

func (r request) call(ctx context.Context, e Endpoint, result any) error {
	response, err := r.open(ctx, e)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusNoContent {
		return nil
	}
	if result == nil {
		result = &fields{}
	}
	body, err := io.ReadAll(response.Body) // to its end, so that the connection can be used again
	if err != nil {
		return err
	}
	return json.Unmarshal(body, result)
}

// pause waits before a request is repeated, and reports whether ctx is still alive.
func pause(ctx context.Context) bool {
	select {
	case <-ctx.Done():
	case <-time.After(200 * time.Millisecond):
	}
	return ctx.Err() == nil
}

func (httpDriver) Publish(ctx context.Context, e Endpoint, m Message) (r Receipt, err error) {
	query := url.Values{"priority": {m.Lane.String()}}
	if m.Key != "" {
		query.Set("key", m.Key)
	}
	if m.Header != "" {
		query.Set("header", HeaderName+":"+m.Header)
	}
	if m.MaxAttempts > 0 {
		query.Set("max_attempts", fmt.Sprint(m.MaxAttempts))
	}
	for name, d := range map[string]time.Duration{"delay": m.Delay, "ttl": m.TTL} {
		if d > 0 {
			query.Set(name, d.String())
		}
	}
	err = request{"POST", topicPath + "/messages?" + query.Encode(), m.Value, headers{"Idempotency-Key": m.ID}}.call(ctx, e, &r)
	return r, err
}

// leased is a message of a receive.
type leased struct {
	Line
	Receipt string
	Attempt int
	Headers json.RawMessage
}

// parts reads the parts of a callback.
func (m leased) parts(ctx context.Context, e Endpoint, queue string, pageSize int) (parts []Part, err error) {
	for after, more := "", strings.Contains(string(m.Headers), "x-parts"); more && err == nil; more = after != "" {
		var page struct {
			Parts []Part
			Next  string
		}
		path := fmt.Sprintf("%s/queues/%s/job/parts?partition=%d&offset=%d&limit=%d&after=%s",
			topicPath, queue, m.Partition, m.Offset, pageSize, cmp.Or(after, "0"))
		err = request{method: "GET", path: path}.call(ctx, e, &page)
		parts, after = append(parts, page.Parts...), page.Next
	}
	return parts, err
}

func stepsOf(values ...string) []fields {
	list := []fields{}
	for _, v := range values {
		list = append(list, fields{"value": v})
	}
	return list
}

// Work receives on the first node and settles on the last.
func (httpDriver) Work(ctx context.Context, e Endpoint, w Worker) (failed error) {
	drain, cut := context.WithCancel(context.WithoutCancel(ctx))
	settler := Endpoint{Addrs: slices.Clone(e.Addrs), Dial: e.Dial}
	slices.Reverse(settler.Addrs)
	defer leaveOverHTTP(ctx, e, w.Queue)
	finished := make(chan error, w.Slots)
	var jobs sync.WaitGroup
	for running := 0; ctx.Err() == nil && failed == nil; {
		if running == w.Slots || len(finished) > 0 {
			select {
			case failed = <-finished:
				running--
			case <-ctx.Done():
			}
			continue
		}
		var got struct {
			Messages   []leased
			Visibility float64 `json:"visibility_seconds"`
		}
		body := fields{"max": w.Slots - running, "wait": "20s", "create": w.Match != ""}
		if w.Match != "" {
			body["match"] = w.Match
		}
		if err := post(topicPath+"/queues/"+w.Queue+"/receive", body).call(ctx, e, &got); passing(err) {
			pause(ctx)
		} else {
			failed = err
			w.Match = "" // the queue exists now, and its filter may change
		}
		for _, m := range got.Messages {
			running++
			parts, err := m.parts(drain, e, w.Queue, 3)
			failed = errors.Join(failed, err)
			step := w.Start(Job{Record: m.Record(), Attempt: m.Attempt, Parts: parts})
			jobs.Go(func() {
				finished <- runJob(drain, settler, w, m.Receipt, step, time.Duration(got.Visibility*float64(time.Second)))
			})
		}
	}
	defer time.AfterFunc(w.Drain, cut).Stop()
	defer cut()
	jobs.Wait()
	for len(finished) > 0 {
		failed = errors.Join(failed, <-finished)
	}
	return failed
}

// runJob releases the job if drain ends first.
func runJob(drain context.Context, e Endpoint, w Worker, receipt string, step Step, visibility time.Duration) error {
	settle := func(verb string, body fields) error {
		body["receipts"] = []string{receipt}
		for {
			err := post(topicPath+"/queues/"+w.Queue+"/"+verb, body).call(context.WithoutCancel(drain), e, nil)
			if p, ok := errors.AsType[*problem](err); ok && strings.Contains(p.body, "LEASE_LOST") {
				return nil
			}
			if !passing(err) || !pause(drain) {
				return err
			}
		}
	}
	var err error
	if step.Lease > 0 {
		err = settle("extend", fields{"visibility": step.Lease.String()})
	}
	if step.Progress != "" {
		err = errors.Join(err, settle("extend", fields{"progress": step.Progress}))
	}
	var extend <-chan time.Time
	if !w.NoExtend {
		extend = time.Tick(visibility / 2)
	}
	for done, finish := time.After(step.Takes), step.Finish; err == nil; {
		select {
		case <-finish:
			done, finish = time.After(0), nil
		case <-extend:
			err = settle("extend", fields{"visibility": visibility.String()})
		case <-drain.Done():
			return settle("release", fields{})
		case <-done:
			return settle(settlementOf(w, step))
		}
	}
	return err
}

// settlementOf returns how a job ends, without its receipt.
func settlementOf(w Worker, step Step) (verb string, body fields) {
	if step.Result == Snooze {
		return "snooze", fields{"delay": w.Snooze.String(), "reason": Reason}
	}
	body = fields{}
	switch {
	case step.Then != nil:
		body["then"] = stepsOf(step.Then...)
	case step.Batch != nil:
		callback := fields{"value": step.Batch.Callback, "headers": fields{"x-allow-failed-parts": "yes"}}
		body["batch"] = fields{"parts": stepsOf(step.Batch.Parts...), "callback": callback}
	case !utf8.ValidString(step.Returns):
		body["result_base64"] = []byte(step.Returns)
	case (w.Results || step.Returns != "") && step.Result == Ack:
		body["result"] = cmp.Or(step.Returns, ResultText)
	}
	if step.Result == Fail || step.Result == Dead {
		body["reason"] = Reason
	}
	if step.RetryIn > 0 {
		body["delay"] = step.RetryIn.String()
	}
	return map[Result]string{Ack: "ack", Fail: "nack", Dead: "dead", Release: "release"}[step.Result], body
}

// Follow does what an EventSource does.
func (httpDriver) Follow(ctx context.Context, e Endpoint, deliver func(Record)) error {
	for lastID := ""; pause(ctx); {
		response, err := request{"GET", topicPath + "/messages?from=start", "", headers{"Accept": "text/event-stream", "Last-Event-ID": lastID}}.open(ctx, e)
		if _, answered := errors.AsType[*problem](err); answered {
			return err
		} else if err != nil {
			continue
		}
		event := map[string]string{}
		for lines := bufio.NewScanner(response.Body); lines.Scan() && err == nil; {
			name, value, _ := strings.Cut(lines.Text(), ":")
			if lines.Text() != "" {
				event[name] = strings.TrimPrefix(value, " ")
				continue
			}
			if id, ok := event["id"]; ok {
				lastID = id
			}
			if event["event"] == "" && event["data"] != "" {
				var l Line
				err = json.Unmarshal([]byte(event["data"]), &l)
				deliver(l.Record())
			}
			clear(event)
		}
		if err = errors.Join(err, response.Body.Close()); err != nil {
			return err
		}
	}
	return nil
}

func (httpDriver) Resume(ctx context.Context, e Endpoint, position string, n int) (records []Record, next string, err error) {
	from := "from=start"
	if position != "" {
		from = "cursor=" + url.QueryEscape(position)
	}
	response, err := request{method: "GET", path: fmt.Sprint(topicPath, "/messages?limit=", n, "&", from)}.open(ctx, e)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()
	for lines := json.NewDecoder(response.Body); lines.More() && err == nil; {
		var l Line
		err = lines.Decode(&l)
		records = append(records, l.Record())
	}
	return records, response.Header.Get("Millrace-Cursor"), err
}

func (httpDriver) Cancel(ctx context.Context, e Endpoint, r Receipt, freeID bool) (bool, error) {
	var result struct{ Done bool }
	err := request{method: "DELETE", path: fmt.Sprintf("%s/delayed/%d/%d?free_id=%t", topicPath, r.Partition, r.Ticket, freeID)}.call(ctx, e, &result)
	return result.Done, err
}

func (httpDriver) Purge(ctx context.Context, e Endpoint, queue string) (uint64, error) {
	var result struct{ Purged uint64 }
	err := post(topicPath+"/queues/"+queue+"/purge", fields{}).call(ctx, e, &result)
	return result.Purged, err
}

func (httpDriver) Redrive(ctx context.Context, e Endpoint, onlyFailed bool) error {
	return post(topicPath+"/dead-letters/redrive", fields{"all": true, "only_failed": onlyFailed}).call(ctx, e, nil)
}

func declareOverHTTP(ctx context.Context, e Endpoint, d Declaration) error {
	body := fields{"settings": fields{"max_attempts": d.MaxAttempts, "revision": d.Revision}}
	if d.Complete {
		body["complete"] = true
	}
	return request{method: "PATCH", path: topicPath + "/queues/q", body: marshal(body)}.call(ctx, e, nil)
}

func statusOverHTTP(ctx context.Context, e Endpoint, l Lookup) (s Status, err error) {
	if l.Cancel {
		job := fields{"partition": l.Partition, "offset": l.Offset}
		if l.ID != "" {
			job = fields{"id": l.ID}
		} else if l.Ticket != 0 {
			job = fields{"partition": l.Partition, "ticket": l.Ticket}
		}
		err = post(topicPath+"/queues/"+l.Queue+"/job/cancel", job).call(ctx, e, &s)
		return s, err
	}
	query := fmt.Sprintf("partition=%d&offset=%d", l.Partition, l.Offset)
	if l.ID != "" {
		query = "id=" + url.QueryEscape(l.ID)
	} else if l.Ticket != 0 {
		query = fmt.Sprintf("partition=%d&ticket=%d", l.Partition, l.Ticket)
	}
	if l.Follow {
		query += "&follow=true"
	}
	err = request{method: "GET", path: fmt.Sprintf("%s/queues/%s/job?%s&wait=%s", topicPath, l.Queue, query, l.Wait)}.call(ctx, e, &s)
	return s, err
}

func askOverHTTP(ctx context.Context, e Endpoint, q Question) (string, error) {
	query := url.Values{"wait": {q.Timeout.String()}}
	if q.Key != "" {
		query.Set("key", q.Key)
	}
	if q.MaxAttempts > 0 {
		query.Set("max_attempts", fmt.Sprint(q.MaxAttempts))
	}
	response, err := request{method: "POST", path: topicPath + "/queues/q/ask?" + query.Encode(), body: q.Value}.open(ctx, e)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	return string(answer), err
}
