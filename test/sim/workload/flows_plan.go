package workload

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// plannedJob is a job of a flow, with what its handler does. A flow is planned before its first job is published.
type plannedJob struct {
	*model.FlowJob
	next  *plannedJob
	also  *plannedJob
	parts []*plannedJob

	template    client.Message // without its value
	hasBug      bool           // it dies until it is redriven, or the bug is fixed
	waitsFor    []*plannedJob  // as a callback, it dies if a bug has killed one of these parts
	keepsKey    bool           // it has the key of the job that returns it
	resultBytes int
}

// planning is the place of a job in its flow.
type planning struct {
	depth            int
	key              string // that the job which returns it may have
	inBatch          bool   // it is a part, or continues one
	far              bool   // it is in farTopic
	isPart, callback bool
}

// plan plans a job and those that it leads to. mu is held.
func (w *flows) plan(rng *rand.Rand, name string, at planning) *plannedJob {
	j := &plannedJob{FlowJob: &model.FlowJob{Name: name, Member: at.inBatch || at.callback, Callback: at.callback}}
	j.hasBug = w.redrives && rng.IntN(8) == 0
	w.jobs[name] = j
	at.far = w.planMessage(rng, j, at)
	w.passFilter(&j.template, at)
	j.Key = at.key
	if j.template.Key != nil {
		j.Key = string(j.template.Key)
	}
	onward := planning{depth: at.depth + 1, key: j.Key, inBatch: at.inBatch, far: at.far}
	roll := rng.IntN(100)
	mayGoOn := at.depth < 5 && (!at.inBatch || rng.IntN(3) == 0)
	switch {
	case mayGoOn && roll < 40:
		j.Ending, j.next = model.Continues, w.plan(rng, name+".next", onward)
		if !at.inBatch && w.On("flows.also", 50) && rng.IntN(2) == 0 {
			j.also = w.plan(rng, name+".also", onward)
			j.Also = j.also.FlowJob
		}
	case mayGoOn && roll < 75 && at.depth < 3:
		j.Ending = model.ReturnsBatch
		for i := range OneOf(rng, 0, 1, 2, 3, 6) {
			part := w.plan(rng, fmt.Sprint(name, ".part", i), planning{depth: at.depth + 1, key: j.Key, inBatch: true, far: at.far, isPart: true})
			j.parts, j.Parts = append(j.parts, part), append(j.Parts, part.FlowJob)
		}
		onward.callback = true
		j.next = w.plan(rng, name+".callback", onward)
		if rng.IntN(2) == 0 {
			j.next.waitsFor = j.parts
		}
	case roll >= 94:
		j.Ending = model.Rejects
	case roll >= 88:
		j.Ending, j.MaxAttempts = model.Fails, OneOf(rng, 1, 3, 5)
	case rng.IntN(60) == 0:
		j.resultBytes = client.MaxResultBytes
	default:
		j.resultBytes = OneOf(rng, 20, 20, 20, protocol.MaxResult, protocol.MaxResult+1, 5_000, 70_000)
	}
	if j.next != nil {
		j.Next = j.next.FlowJob
	}
	return j
}

// planMessage chooses among the options that a job may have in its place, and reports whether it is in farTopic.
func (w *flows) planMessage(rng *rand.Rand, j *plannedJob, at planning) (far bool) {
	m := &j.template
	m.Lane = OneOf(rng, client.Normal, client.Normal, client.High, client.Low)
	j.keepsKey = rng.IntN(3) > 0
	if w.typed {
		m.SetHeader(client.HeaderJobType, []byte(j.Name))
	}
	switch {
	case at.depth == 0 && rng.IntN(4) > 0:
		m.Key = w.firstKey(rng)
	case rng.IntN(6) == 0:
		m.Key = fmt.Append(nil, "key", rng.IntN(3))
	}
	if at.isPart && rng.IntN(15) == 0 {
		m.TTL, j.MayExpire = Between(rng, time.Millisecond, 200*time.Millisecond), true
	}
	if at.inBatch || at.callback {
		return at.far
	}
	switch roll := rng.IntN(10); {
	case roll < 2 && at.depth > 0:
		m.Topic = farTopic
		if at.far { // so that the topics feed each other
			m.Topic = flowsTopic
		}
		return !at.far
	case roll == 2:
		m.Delay = Between(rng, 10*time.Millisecond, OneOf(rng, time.Second, 12*time.Second)) // some outlast the retention
	}
	return at.far
}

// firstKey returns the key of a first job. In most seeds only two flows in a row share one, so that
// no later value hides the loss of a newest one. mu is held.
func (w *flows) firstKey(rng *rand.Rand) []byte {
	if w.On("flows.few_keys", 30) {
		return fmt.Append(nil, "key", rng.IntN(3))
	}
	return fmt.Append(nil, "key", len(w.history.Flows)/2)
}

// message returns the job as a run returns it, whose own job has a key or nil.
func (j *plannedJob) message(creator int, key []byte) client.Message {
	m := j.template
	if m.Key == nil && j.keepsKey {
		m.Key = key
	}
	m.Value = jobValue(j.Name, creator)
	return m.WithMaxAttempts(uint16(j.MaxAttempts))
}

// jobValue returns a JSON string, so that the topic can have a schema.
func jobValue(name string, creator int) []byte { return fmt.Appendf(nil, `"%s %d"`, name, creator) }

// jobOf returns the job in a message or a dead letter, and the run that has returned it. It returns nil for the letter of
// a message that was removed.
func (w *flows) jobOf(r *client.Record) (_ *plannedJob, creator int) {
	name, number, _ := strings.Cut(strings.Trim(string(r.Value), `"`), " ")
	creator, _ = strconv.Atoi(number) // the model refuses a wrong one
	w.mu.Lock()
	defer w.mu.Unlock()
	if name == scheduleName {
		return w.occurrence(r), creator
	}
	return w.jobs[name], creator
}
