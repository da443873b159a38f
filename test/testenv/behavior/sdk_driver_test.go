//go:build clients

package behavior

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/test/faultnet"
)

// sdkDriver is the address of a program that calls the Python or TypeScript client.
//
// Each connection is one call, in JSON lines. The first is {urls, keep, method, args}, and the program answers with
// events. With keep, calls with the same URLs share a client.
// A worker's handler reports its job, and then waits for an ending. One program serves all cases, so that none of them
// waits for an interpreter to start.
type sdkDriver string

type sdkEvent struct {
	Returned     json.RawMessage // ends the call
	Error        string          // ends the call
	Message      Line            // of a job or a stream
	Job, Attempt int             // the job with this number has started
	Parts        []Part          // of that job
	SetSize      int             `json:"set_size"` // of that job's set
	Cancelled    int             // the job with this number was cancelled
}

// ending tells a handler what to return or raise. The verb "stop" stops the worker, and "progress" ends nothing.
type ending struct {
	Job     int     `json:"job"`
	Verb    string  `json:"verb"`
	Text    string  `json:"text"`
	Seconds float64 `json:"seconds"`
	Bytes   []byte  `json:"bytes,omitempty"` // a result that is not UTF-8

	Steps []string `json:"steps,omitempty"` // of a flow; the handle follows the last
	Topic string   `json:"topic,omitempty"` // of the successors
}

func (d sdkDriver) asInterface() Interface {
	in := Interface{Column: "Python, TypeScript", Driver: d, Status: d.status, Ask: d.ask, Declare: d.declare, Handlers: true, Flows: true,
		Lacks: map[Feature]string{SetLease: "the worker extends leases by itself"}}
	for _, method := range []string{"publish", "schedule"} {
		in.Routes = append(in.Routes,
			Route{Name: method + "-bytes", Send: func(ctx context.Context, e Endpoint, key, value string) error {
				return d.call(ctx, e, method, fields{"bytes": []byte(value), "options": fields{"key": key}}, nil, nil)
			}},
			Route{Name: method + "-text", Accepts: utf8.ValidString, Send: func(ctx context.Context, e Endpoint, key, value string) error {
				return d.call(ctx, e, method, fields{"text": value, "options": fields{"key": key}}, nil, nil)
			}})
	}
	return in
}

func (e Endpoint) urls() (urls []string) {
	for _, addr := range e.Addrs {
		if !strings.Contains(addr, "://") {
			addr = "http://" + addr
		}
		urls = append(urls, addr)
	}
	return urls
}

// sdkCall is a call in progress.
type sdkCall struct{ net.Conn }

func (d sdkDriver) begin(e Endpoint, method string, args fields) (sdkCall, error) {
	conn, err := net.Dial("tcp", string(d))
	if err == nil {
		sdkCall{conn}.send(fields{"urls": e.urls(), "keep": e.kept != nil, "method": method, "args": args})
	}
	return sdkCall{conn}, err
}

func (c sdkCall) send(line any) {
	_ = json.NewEncoder(c).Encode(line) // await reports a broken connection
}

func (c sdkCall) await(result any, on func(sdkEvent)) error {
	defer c.Close()
	for events := json.NewDecoder(c); ; {
		var event sdkEvent
		switch err := events.Decode(&event); {
		case err != nil:
			return err
		case event.Error != "":
			return errors.New(event.Error)
		case event.Returned != nil:
			return json.Unmarshal(event.Returned, &result)
		}
		on(event)
	}
}

func (d sdkDriver) call(ctx context.Context, e Endpoint, method string, args fields, result any, on func(sdkEvent)) error {
	c, err := d.begin(e, method, args)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { c.Close() })()
	return c.await(result, on)
}

func publishArgs(m Message) fields {
	options := fields{"priority": m.Lane.String()}
	for name, value := range (fields{"key": m.Key, "id": m.ID, "delay": m.Delay.Seconds(), "ttl": m.TTL.Seconds(), "job_timeout": m.Timeout.Seconds()}) {
		if value != "" && value != 0.0 {
			options[name] = value
		}
	}
	if m.MaxAttempts != 0 {
		options["max_attempts"] = m.MaxAttempts
	}
	if m.Header != "" {
		options["headers"] = fields{HeaderName: m.Header}
	}
	return fields{"bytes": []byte(m.Value), "options": options}
}

func (d sdkDriver) Publish(ctx context.Context, e Endpoint, m Message) (r Receipt, err error) {
	err = d.call(ctx, e, "publish", publishArgs(m), &r, nil)
	return r, err
}

func (d sdkDriver) Work(ctx context.Context, e Endpoint, w Worker) error {
	relays := Endpoint{Addrs: slices.Clone(e.Addrs)}
	for i, addr := range e.Addrs {
		l, err := net.Listen("tcp", anyPort)
		if err != nil {
			return err
		}
		// The connections pass through e.Dial, which is how a case kills a worker.
		proxy := faultnet.Serve(l, func() (net.Conn, error) { return e.Dial(context.Background(), "tcp", addr) }, 0, nil)
		defer proxy.Close()
		relays.Addrs[i] = l.Addr().String()
	}
	args := fields{"queue": w.Queue, "concurrency": w.Slots, "drain_timeout": w.Drain.Seconds(), "extend_for": 600, "timeout": w.Timeout.Seconds()}
	if w.Match != "" {
		args["match"] = w.Match
	}
	if w.SetSize > 0 {
		args["size"], args["wait"] = w.SetSize, w.SetWait.Seconds()
	}
	if w.NoExtend {
		args["extend_for"] = 0
	}
	c, err := d.begin(relays, "work", args)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { c.send(ending{Verb: "stop"}) })()
	cutShort := map[int]func(){}
	return c.await(nil, func(event sdkEvent) {
		if event.Cancelled != 0 { // a step ignores a lost lease until the worker stops
			context.AfterFunc(ctx, cutShort[event.Cancelled])
			return
		}
		var once sync.Once
		end := func(step Step) { once.Do(func() { c.send(endingOf(event.Job, w, step)) }) }
		step := w.Start(Job{Record: event.Message.Record(), Attempt: event.Attempt, Parts: event.Parts, SetSize: event.SetSize})
		if step.Progress != "" {
			c.send(ending{Job: event.Job, Verb: "progress", Text: step.Progress})
		}
		time.AfterFunc(step.Takes, func() { end(step) })
		if step.Finish != nil {
			go func() {
				select {
				case <-step.Finish:
					end(step)
				case <-ctx.Done():
				}
			}()
		}
		cutShort[event.Job] = func() {
			if step.Until == nil {
				end(Step{Result: Fail})
			}
		}
	})
}

func endingOf(job int, w Worker, step Step) ending {
	switch {
	case step.Then != nil:
		return ending{Job: job, Verb: "then", Steps: step.Then, Topic: step.ThenIn}
	case step.Batch != nil:
		return ending{Job: job, Verb: "batch", Steps: append(slices.Clone(step.Batch.Parts), step.Batch.Callback)}
	case step.Result == Snooze:
		return ending{Job: job, Verb: "snooze", Text: Reason, Seconds: w.Snooze.Seconds()}
	case !utf8.ValidString(step.Returns):
		return ending{Job: job, Verb: "return", Bytes: []byte(step.Returns)}
	case step.Result == Ack && w.Results:
		return ending{Job: job, Verb: "return", Text: cmp.Or(step.Returns, ResultText)}
	case step.Result == Ack:
		return ending{Job: job, Verb: "return", Text: step.Returns}
	case step.Result == Fail && step.RetryIn > 0:
		return ending{Job: job, Verb: "retry", Text: Reason, Seconds: step.RetryIn.Seconds()}
	}
	verbs := map[Result]string{Fail: "fail", FailWithCause: "cause", FailSet: "fail_set", Dead: "dead", Release: "release"}
	return ending{Job: job, Verb: verbs[step.Result], Text: Reason}
}

func (d sdkDriver) Follow(ctx context.Context, e Endpoint, deliver func(Record)) error {
	err := d.call(ctx, e, "follow", fields{}, nil, func(event sdkEvent) { deliver(event.Message.Record()) })
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (d sdkDriver) Resume(ctx context.Context, e Endpoint, position string, n int) (records []Record, next string, err error) {
	var page struct {
		Messages []Line
		Cursor   string
	}
	err = d.call(ctx, e, "read", fields{"cursor": position, "limit": n}, &page, nil)
	for _, l := range page.Messages {
		records = append(records, l.Record())
	}
	return records, page.Cursor, err
}

func (d sdkDriver) status(ctx context.Context, e Endpoint, l Lookup) (status Status, err error) {
	args := fields{"queue": l.Queue, "wait": l.Wait.Seconds(), "cancel": l.Cancel, "follow": l.Follow}
	switch {
	case l.ID != "":
		args["job"] = l.ID
	case l.Ticket != 0:
		args["job"] = fields{"partition": l.Partition, "ticket": l.Ticket}
	default:
		args["job"] = fields{"partition": l.Partition, "offset": l.Offset}
	}
	err = d.call(ctx, e, "status", args, &status, nil)
	return status, err
}

func (d sdkDriver) ask(ctx context.Context, e Endpoint, q Question) (string, error) {
	args := publishArgs(Message{Key: q.Key, Value: q.Value, MaxAttempts: q.MaxAttempts})
	args["timeout"] = q.Timeout.Seconds()
	var answer []byte
	err := d.call(ctx, e, "ask", args, &answer, nil)
	return string(answer), err
}

func (d sdkDriver) request(ctx context.Context, e Endpoint, method, path string, body fields, result any) error {
	return d.call(ctx, e, "request", fields{"method": method, "path": topicPath + path, "body": body}, result, nil)
}

func (d sdkDriver) declare(ctx context.Context, e Endpoint, q Declaration) error {
	return d.call(ctx, e, "declare", fields{"max_attempts": q.MaxAttempts, "revision": q.Revision, "complete": q.Complete}, nil, nil)
}

func (d sdkDriver) Cancel(ctx context.Context, e Endpoint, r Receipt, freeID bool) (bool, error) {
	var result struct{ Done bool }
	err := d.request(ctx, e, "DELETE", fmt.Sprintf("/delayed/%d/%d?free_id=%t", r.Partition, r.Ticket, freeID), nil, &result)
	return result.Done, err
}

func (d sdkDriver) Purge(ctx context.Context, e Endpoint, queue string) (uint64, error) {
	var result struct{ Purged uint64 }
	err := d.request(ctx, e, "POST", "/queues/"+queue+"/purge", nil, &result)
	return result.Purged, err
}

func (d sdkDriver) Redrive(ctx context.Context, e Endpoint, onlyFailed bool) error {
	return d.request(ctx, e, "POST", "/dead-letters/redrive", fields{"all": true, "only_failed": onlyFailed}, nil)
}
