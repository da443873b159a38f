package httpapi

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/protocol"
)

type finishedInput struct {
	queuePath
	After string `query:"after" long:"yes" doc:"The value of next in the previous page."`
	Limit uint32 `query:"limit" default:"100" range:"1-1000"`
	State string `query:"state" enum:"acked,dead,expired,cancelled,filtered" doc:"Default: every state but filtered."`
	headerChoice
	partialChoice
}

type finishedJob struct {
	Status    jobStatus `json:"status" doc:"Without a result of more than 1,000 bytes."`
	Timestamp instant   `json:"timestamp,omitzero" doc:"When the message was appended. Absent, like key and value, if it cannot be read."`
	Lane      string    `json:"lane,omitzero" enum:"critical,high,low,background"`
}

type finishedJobList struct {
	Jobs []withContent[finishedJob] `json:"jobs" doc:"The highest offsets of each partition. Within a page, the job that ended last comes first."`
	paged
	omissions
}

func (l finishedJobList) encode() (messageLines, error) { return encodeList(&l, &l.Jobs) }

// finishedCursor is where a list of finished jobs continues. Its text is first and the elements of ends, separated by
// dots.
type finishedCursor struct {
	first int      // the partition to begin with, so that all get their turn when pages end early
	ends  []uint64 // for each partition, the offset below which jobs remain; protocol.NoStop = it was not searched yet
}

func parseFinishedCursor(text string, partitions int) (finishedCursor, error) {
	c := finishedCursor{ends: slices.Repeat([]uint64{protocol.NoStop}, partitions)}
	if text == "" {
		return c, nil
	}
	invalid := badRequest(`"after": %.100q is not the value of next in a page`, text)
	fields := strings.Split(text, ".")
	first, err := strconv.Atoi(fields[0])
	if err != nil || first < 0 || first >= len(fields)-1 || len(fields)-1 > partitions {
		return c, invalid
	}
	c.first = first
	for i, field := range fields[1:] {
		if field == "" {
			continue
		}
		if c.ends[i], err = strconv.ParseUint(field, 10, 63); err != nil {
			return c, invalid
		}
	}
	return c, nil
}

func (c finishedCursor) String() string {
	text := strconv.AppendInt(nil, int64(c.first), 10)
	for _, end := range c.ends {
		text = append(text, '.')
		if end != protocol.NoStop {
			text = strconv.AppendUint(text, end, 10)
		}
	}
	return string(text)
}

// remaining returns the partitions that may have more jobs, in the order in which a page visits them.
func (c finishedCursor) remaining() (partitions []int) {
	for i := range c.ends {
		if n := (c.first + i) % len(c.ends); c.ends[n] > 0 {
			partitions = append(partitions, n)
		}
	}
	return partitions
}

// finishedPage collects one page of finished jobs.
type finishedPage struct {
	admin
	in    *finishedInput
	topic protocol.TopicInfo
	queue protocol.SubscriptionInfo

	search jobs.FinishedSearch // what the searches of all partitions share
	jobs   []withContent[finishedJob]
	size   int // of their content
}

// listFinishedJobs returns a page of a queue's finished jobs with their outcomes. The partitions share the limit.
func listFinishedJobs(a admin, in *finishedInput) (out finishedJobList, err error) {
	p, err := newFinishedPage(a, in)
	if err != nil {
		return out, err
	}
	cursor, err := parseFinishedCursor(in.After, len(p.topic.Partitions))
	if err != nil {
		return out, err
	}
	remaining := cursor.remaining()
	for i, n := range remaining {
		if i > 0 && (p.full() || p.search.Budget.Spent()) {
			cursor.first = n
			break
		}
		partitionsLeft := len(remaining) - i
		share := (int(in.Limit) - len(p.jobs) + partitionsLeft - 1) / partitionsLeft // rounded up
		if cursor.ends[n], err = p.addPartition(uint32(n), cursor.ends[n], share); err != nil {
			return out, err
		}
	}
	if len(cursor.remaining()) > 0 {
		out.Next = cursor.String()
	}
	slices.SortStableFunc(p.jobs, func(a, b withContent[finishedJob]) int {
		return cmp.Compare(b.fields.Status.EndedAt, a.fields.Status.EndedAt)
	})
	out.Jobs = p.jobs
	return out, nil
}

func newFinishedPage(a admin, in *finishedInput) (p *finishedPage, err error) {
	p = &finishedPage{admin: a, in: in, jobs: []withContent[finishedJob]{}}
	p.search = jobs.FinishedSearch{Client: a.Client, Topic: in.Topic, Queue: in.Queue, State: in.State}
	if p.search.Match, err = in.pattern(); err != nil {
		return nil, err
	}
	if p.queue, err = a.available.DescribeSubscription(a.ctx, a.Client, in.Topic, in.Queue); err != nil {
		return nil, err
	}
	if p.topic, err = a.DescribeTopic(a.ctx, in.Topic); err != nil {
		return nil, err
	}
	err = a.awaitListRoom()
	p.search.Budget = a.searchBudget()
	return p, err
}

// searchBudget returns the limits of a page that may examine many messages to find a few.
func (a admin) searchBudget() *jobs.Budget {
	return &jobs.Budget{Messages: a.maxLetters, Bytes: maxScanBytes, Deadline: time.Now().Add(scanTime)}
}

func (p *finishedPage) full() bool {
	return len(p.jobs) == int(p.in.Limit) || p.quota.ReplyFull(p.size)
}

// addPartition adds up to most jobs from below the offset end, and returns the new end. That is 0 if no job remains.
func (p *finishedPage) addPartition(n uint32, end uint64, most int) (uint64, error) {
	if p.available.Skip(p.in.Topic, n) {
		return 0, nil
	}
	log := &p.topic.Partitions[n]
	search := p.search
	search.Partition, search.Start, search.End = n, log.Start, min(end, log.End)
	// The description of a queue leaves out some partitions if there are very many. Those are searched in full.
	if i := slices.IndexFunc(p.queue.Partitions, func(q protocol.SubscriptionPartition) bool { return q.Partition == n }); i >= 0 {
		search.Start = max(search.Start, p.queue.Partitions[i].Start)
		if end == protocol.NoStop {
			if err := search.SkipBacklog(p.ctx, &p.queue.Partitions[i]); err != nil {
				return 0, err
			}
		}
	}
	err := search.Each(p.ctx, most, func(status jobtrack.Status, r *client.Record) (more bool, err error) {
		err = p.add(status, r)
		return !p.full(), err
	})
	if search.End <= search.Start {
		return 0, err
	}
	return search.End, err
}

func (p *finishedPage) add(status jobtrack.Status, r *client.Record) (err error) {
	job := withContent[finishedJob]{fields: finishedJob{Status: trackedStatus(status)}}
	if r != nil {
		if job.content, err = p.holdContent(&r.Record); err != nil {
			return err
		}
		job.fields.Timestamp, job.fields.Lane = instant(r.Timestamp), laneText(r.Lane.Number())
	}
	p.jobs, p.size = append(p.jobs, job), p.size+job.content.size()
	return nil
}
