package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// This file serves the versions of Fetch that name topics by their IDs (KIP-516). The broker opens topics by name, so the
// gateway looks the name up, and then verifies that it has opened the topic with that ID.

const (
	fetchByIDVersion = 13

	// platformaticClient is the name of its software that @platformatic/kafka gives in ApiVersions.
	platformaticClient = "platformatic-kafka"

	// unknownIDPause is how long a connection does not search again for an ID that it could not find. A search lists all
	// topics, and clients repeat a failed Fetch at once.
	unknownIDPause = time.Second
)

var errUnknownTopicID = refuse(kerr.UnknownTopicID, "no topic that the user may describe has this ID")

// newestFetch returns the highest version of Fetch to advertise to a client. Clients use the highest that they know, so
// only those that need it are offered IDs. By ID, franz-go and some releases of librdkafka stop reading a topic that is
// created again, and the gateway cannot always find the topic for a user who may not describe it.
func (s *Server) newestFetch(q *kmsg.ApiVersionsRequest) int16 {
	offeredToAll := s.config.FetchByID && q.ClientSoftwareName != franzClient
	if offeredToAll || cannotFetchByName(q.ClientSoftwareName, q.ClientSoftwareVersion) {
		return fetchByIDVersion
	}
	return fetchByIDVersion - 1
}

// cannotFetchByName reports whether a client's software sends a topic's ID where Fetch 12 has its name.
func cannotFetchByName(software, version string) bool {
	if software != platformaticClient {
		return false
	}
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil {
		return true // all its releases can fetch by ID
	}
	return major < 2 || major == 2 && minor < 11
}

// topicNames remembers the names of topic IDs for all connections. An entry is only a hint, and grants no right. It saves
// listing the topics, and serves users who may read a topic but not list it.
type topicNames struct {
	table native.Table[[16]byte, atomic.Pointer[string]]
}

func (t *topicNames) remember(id [16]byte, name string) {
	t.table.Get(id, func(*atomic.Pointer[string], uint32) {}).Store(&name)
}

func (t *topicNames) forget(id [16]byte) {
	if entry := t.table.Find(id); entry != nil {
		entry.Store(nil)
	}
}

// find returns "" if the ID is not known.
func (t *topicNames) find(id [16]byte) string {
	if entry := t.table.Find(id); entry != nil {
		if name := entry.Load(); name != nil {
			return *name
		}
	}
	return ""
}

// idSearch is the result of a connection's last search for topic IDs.
type idSearch struct {
	found map[[16]byte]protocol.TopicSummary // without a name if no topic has the ID
	at    time.Time
}

// missed reports whether the search has recently failed to find an ID.
func (s *idSearch) missed(id [16]byte) bool {
	topic, searched := s.found[id]
	return searched && topic.Name == "" && time.Since(s.at) < unknownIDPause
}

// nameCursors finds the topics of new cursors, and returns the cursors that have one. The others get an error.
func (c *conn) nameCursors(ctx context.Context, cursors []*cursor) []*cursor {
	var unnamed []*cursor
	for _, cur := range cursors {
		if cur.lacksName() {
			cur.name.topic = c.server.topicNames.find(cur.key.id)
		}
		if cur.lacksName() {
			unnamed = append(unnamed, cur)
		}
	}
	if len(unnamed) == 0 {
		return cursors
	}
	c.searchNames(ctx, unnamed)
	return slices.DeleteFunc(slices.Clone(cursors), (*cursor).lacksName)
}

func (cur *cursor) lacksName() bool { return cur.key.byID && cur.name.topic == "" }

// searchNames looks up the topic IDs of cursors in the broker's list of topics, and gives each cursor a name or an
// error. It skips the list if all these IDs were missing from it a moment ago (see unknownIDPause).
func (c *conn) searchNames(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	last := &c.consumer.searched
	var refs []topicRef
	needsSearch := false
	for _, cur := range cursors {
		refs = append(refs, topicRef{id: cur.key.id})
		needsSearch = needsSearch || !last.missed(cur.key.id)
	}
	failure := errUnknownTopicID
	if needsSearch {
		found, err := c.findTopicIDs(ctx, refs)
		if err != nil && !errors.Is(err, protocol.Denied) { // Denied means that the user may describe no topic
			// The topics may well exist, so forget the last search and give an error that clients retry.
			*last, failure = idSearch{}, refuse(kerr.NotLeaderForPartition, "listing the topics: %v", err)
		} else {
			*last = idSearch{found, time.Now()}
		}
	}
	for _, cur := range cursors {
		cur.name.topic = last.found[cur.key.id].Name
		if cur.lacksName() {
			cur.err = failure
			c.warn("cannot serve a Fetch by topic ID", "user", c.user, failure)
		} else {
			c.server.topicNames.remember(cur.key.id, cur.name.topic)
		}
	}
}

// open opens the cursor's partition. For a Fetch by ID, it refuses another topic of the same name, in which the client's
// offset means nothing.
func (cur *cursor) open(ctx context.Context, b *broker) (*native.Partition, error) {
	partition, link, err := b.openWithLink(ctx, cur.name)
	topicExists := err == nil || errors.Is(err, protocol.UnknownPartition)
	if !cur.key.byID || !topicExists {
		return partition, err
	}
	// The ID is read after OPEN and from the same node, so the handle cannot belong to a later topic.
	id, mismatch := b.topicIDAt(ctx, link, cur.name.topic)
	if mismatch == nil && topicUUID(id) != cur.key.id {
		mismatch = protocol.UnknownTopic
	}
	if mismatch != nil {
		partition.Close()
		return nil, mismatch
	}
	return partition, err
}
