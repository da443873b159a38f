package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	scanTime       = 2 * time.Second // after which a page over many topics starts no further request
	maxSearchValue = 1024            // bytes of a value that a match shows
)

type searchInput struct {
	page
	Key   string `query:"key" required:"yes" long:"yes" doc:"The ID of a Python task's handle or of a Django result finds its job too."`
	Depth uint64 `query:"depth" default:"100000" range:"1-10000000" doc:"How many of the newest messages of each partition are examined."`
}

type keyMatches struct {
	Matches    []withContent[keyMatch] `json:"matches" doc:"With the first 1,024 bytes of each value and no headers. Delayed messages have no content."`
	Partitions int                     `json:"partitions" doc:"The number that this page searched."`
	Incomplete []incompletePartition   `json:"incomplete" doc:"Partitions that may hold further matches."`
	paged
}

func (l keyMatches) encode() (messageLines, error) { return encodeList(&l, &l.Matches) }

type keyMatch struct {
	Topic     string            `json:"topic"`
	Partition uint32            `json:"partition"`
	Offset    *uint64           `json:"offset,omitzero" doc:"Absent while the message is delayed."`
	Ticket    uint64            `json:"ticket,omitzero" doc:"While it is delayed."`
	At        instant           `json:"at" doc:"When it was published, or is due."`
	Queues    []jobs.QueueState `json:"queues" doc:"Its last recorded state in each queue that has leased or settled it."`
}

type incompletePartition struct {
	Topic     string `json:"topic"`
	Partition uint32 `json:"partition"`
	Error     string `json:"error,omitzero" doc:"Why it could not be searched. Without an error or open_transaction, it has more than 20 matches."`

	OpenTransaction bool `json:"open_transaction,omitzero" doc:"The messages in and behind an open transaction were not searched."`
}

// mayRead reports whether the caller has the right to read a topic.
func (x *exchange) mayRead(topic string) bool {
	view, err := x.view()
	return err == nil && (view == nil || view.Allows(access.ResourceTopic, topic, protocol.RightRead))
}

// search finds the recent messages with a key in all topics that the caller may read. A page ends at the limit, after
// maxNames partitions or after scanTime. Its cursor is the last "topic/partition" that was searched. A partition that
// fails is listed as incomplete, and does not end the search.
func search(a admin, in *searchInput) (keyMatches, error) {
	out := keyMatches{Matches: []withContent[keyMatch]{}, Incomplete: []incompletePartition{}}
	// Parse the cursor.
	lastTopic, number, _ := strings.Cut(in.After, "/")
	lastPartition, err := strconv.ParseUint(number, 10, 31)
	if err != nil && in.After != "" {
		return out, badRequest(`"after": %.100q is not the value of next in a page`, in.After)
	}
	host, err := a.currentHost()
	if err != nil {
		return out, err
	}
	view, err := a.outagesOnDemand()
	if err != nil {
		return out, err
	}
	search := jobs.KeySearch{Client: a.Client, View: view, Key: in.Key, Depth: in.Depth}
	topics, began, lastSearched := host.TopicNames(), time.Now(), ""
	for _, topic := range topics[sort.SearchStrings(topics, lastTopic):] {
		if !a.mayRead(topic) {
			continue
		}
		inPartition := search.InTopic(a.ctx, topic)
		for n := range host.Topic(topic).Partitions {
			if topic == lastTopic && n <= uint32(lastPartition) {
				continue
			}
			// End the page at its limits. The time limit applies only after one partition, so that every page makes progress.
			if len(out.Matches) >= int(in.Limit) || out.Partitions == a.maxNames || time.Since(began) > scanTime && lastSearched != "" {
				out.Next = lastSearched
				return out, nil
			}
			hidden := search.HidesMessages(a.ctx, topic, n)
			matches, more, err := inPartition(n)
			err = cmp.Or(err, a.addMatches(&out, topic, n, matches))
			if a.ctx.Err() != nil {
				return out, a.ctx.Err()
			}
			gap := incompletePartition{Topic: topic, Partition: n}
			// A topic that was deleted meanwhile is no failure.
			if err != nil && !errors.Is(err, protocol.UnknownTopic) {
				gap.Error = problemOf(err).Detail
				out.Incomplete = append(out.Incomplete, gap)
			} else if more {
				// The partition has more matches than one search returns.
				out.Incomplete = append(out.Incomplete, gap)
			} else if hidden {
				gap.OpenTransaction = true
				out.Incomplete = append(out.Incomplete, gap)
			}
			out.Partitions, lastSearched = out.Partitions+1, fmt.Sprintf("%s/%d", topic, n)
		}
	}
	return out, nil
}

// addMatches appends the matches of a key search in one partition, and reads the key and the start of the value of
// each. Delayed messages have no offset to read at, so they get no content.
func (a admin) addMatches(out *keyMatches, topic string, partition uint32, matches []jobs.Match) error {
	first := len(out.Matches)
	var offsets []uint64 // delayed messages come last
	for _, m := range matches {
		out.Matches = append(out.Matches, withContent[keyMatch]{fields: keyMatch{topic, partition, known(m.Offset), m.Ticket, instant(m.At), m.Queues}})
		if m.Offset != protocol.NoStop {
			offsets = append(offsets, m.Offset)
		}
	}
	return jobs.ReadAt(a.ctx, a.Client, topic, partition, offsets, func(i int, r *client.Record) (err error) {
		if r != nil {
			out.Matches[first+i].content, err = a.holdContent(&protocol.Record{Key: r.Key, Value: jobwire.Prefix(r.Value, maxSearchValue)})
		}
		return err
	})
}
