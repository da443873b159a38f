package httpapi

import (
	"net/http"
	"slices"
)

// Inputs that many routes share.
type (
	topicPath struct {
		Topic string `path:"topic"`
	}
	queuePath struct {
		topicPath
		Queue string `path:"queue"`
	}
	groupPath struct {
		Group string `path:"group"`
	}
	page struct {
		After string `query:"after" doc:"The value of next in the previous page."`
		Limit uint32 `query:"limit" default:"100" range:"1-1000"`
	}
	partitionChoice struct {
		Partition *uint32 `query:"partition" json:"partition" doc:"Default: all partitions."`
	}
)

// paged is part of every list.
type paged struct {
	Next string `json:"next,omitzero" doc:"Pass it as after to get the next page. Absent on the last page."`
}

func public(rt *route)  { rt.public = true }
func created(rt *route) { rt.status = http.StatusCreated }

func bodyLimit(n int64) func(*route) { return func(rt *route) { rt.bodyLimit = n } }

func describedBy(describe func(*generator, *operation)) func(*route) {
	return func(rt *route) { rt.describe = describe }
}

func tagged(tag string, table ...*route) []*route {
	for _, rt := range table {
		rt.tag = tag
	}
	return table
}

// routes is the only table of routes. The mux and the OpenAPI document are made from it.
func routes() []*route {
	const (
		topic = "/v1/topics/{topic}"
		queue = topic + "/queues/{queue}"
		group = "/v1/groups/{group}"
		delay = topic + "/delayed/{partition}/{ticket}"
	)
	return slices.Concat(
		tagged("messages",
			newRoute("POST "+topic+"/messages", "publish", "Publish a message or a batch\nThe body is one message, whatever its type. With Content-Type application/x-ndjson "+
				"each line is a message, and all lines are validated before any is stored. A missing topic is created if the broker allows it.", withSession(publish), describedBy(describePublish)),
			newRoute("POST "+topic+"/publish", "publishEncoded", "Publish a base64 value from a JSON object", withSession(publishEncoded), describedBy(describeIdempotencyKey), bodyLimit(maxBatchBytes)),
			newRoute("POST /v1/transactions", "publishAtomic", "Publish messages to several topics, all or none\nThe transaction is durable when the response is sent. "+
				"Its messages have at most 4 MiB together.", withSession(publishAtomic), bodyLimit(maxBatchBytes)),
			newRoute("GET "+topic+"/messages", "read", "Read, search or follow messages\nAnswers JSON Lines, ordered within each partition. With Accept: text/event-stream it follows "+
				"the topic and resumes from Last-Event-ID.", withSession(read), describedBy(describeRead)),
			newRoute("GET "+topic+"/trace", "trace", "Show what happened to messages\nGive one of offset, ticket, key and header.", withClient(trace))),
		tagged("queues",
			newRoute("POST "+queue+"/receive", "receive", "Lease messages\nEach message is hidden from other consumers until it is settled or its visibility ends.", withSession(receive)),
			newRoute("POST "+queue+"/ack", "ack", "Finish messages", withSession(ack)),
			newRoute("POST "+queue+"/ack-and-publish", "ackAndPublish", "Finish messages and publish their results, all or none\nThe receipts must come from one partition and one receive "+
				"request. Repeating the request is safe: once it has taken effect, it fails with LEASE_LOST.", withSession(ackAndPublish), bodyLimit(maxBatchBytes)),
			newRoute("POST "+queue+"/nack", "nack", "Fail messages\nThey are delivered again after a delay, or dead-lettered after their last attempt.", withSession(nack)),
			newRoute("POST "+queue+"/extend", "extend", "Extend leases\nMessages that one receive returned together may share a lease and are then extended together.", withSession(extend)),
			newRoute("POST "+queue+"/release", "release", "Give messages back without counting an attempt", withSession(release)),
			newRoute("POST "+queue+"/dead", "dead", "Dead-letter messages", withSession(dead)),
			newRoute("GET "+queue+"/messages", "peek", "List unsettled messages without leasing them", withClient(peek)),
			newRoute("GET /v1/queues", "listAllQueues", "List the queues of all topics\nA page covers at most 1,000 topics, so it can be empty and still have next.", withClient(listAllQueues)),
			newRoute("GET "+topic+"/queues", "listQueues", "List the queues of a topic", withClient(listQueues)),
			newRoute("POST "+topic+"/queues", "createQueue", "Create a queue", withClient(createQueue), created),
			newRoute("GET "+queue, "getQueue", "Show a queue", withClient(getQueue)),
			newRoute("PATCH "+queue, "alterQueue", "Change a queue's settings", withClient(alterQueue)),
			newRoute("POST "+queue+"/pause", "pauseQueue", "Pause a queue\nNo message is leased until it is resumed. Existing leases can still be settled.", withClient(pauseQueue)),
			newRoute("POST "+queue+"/resume", "resumeQueue", "Resume a paused queue", withClient(resumeQueue)),
			newRoute("DELETE "+queue, "deleteQueue", "Delete a queue\nIts messages stay in the topic.", withClient(deleteQueue))),
		tagged("topics",
			newRoute("GET /v1/topics", "listTopics", "List topics", withClient(listTopics)),
			newRoute("POST /v1/topics", "createTopic", "Create a topic", withClient(createTopic), created),
			newRoute("GET "+topic, "getTopic", "Show a topic", withClient(getTopic)),
			newRoute("PATCH "+topic, "alterTopic", "Change a topic's settings", withClient(alterTopic)),
			newRoute("DELETE "+topic, "deleteTopic", "Delete a topic with its messages and queues", withClient(deleteTopic)),
			newRoute("GET "+topic+"/backlog", "getBacklog", "Show the backlog that max_backlog limits", withClient(getBacklog)),
			newRoute("POST "+topic+"/trim", "trimTopic", "Remove the segments before a position", withClient(trimTopic)),
			newRoute("POST "+topic+"/compact", "compactTopic", "Start key compaction", withClient(compactTopic)),
			newRoute("GET /v1/settings", "listSettings", "Describe the settings of topics and queues", listSettings)),
		tagged("delayed messages",
			newRoute("GET "+topic+"/delayed", "listDelayed", "List delayed messages by partition and ticket", withClient(listDelayed)),
			newRoute("PATCH "+delay, "moveDelayed", "Change when a delayed message is due", withClient(moveDelayed)),
			newRoute("DELETE "+delay, "cancelDelayed", "Cancel a delayed message", withClient(cancelDelayed)),
			newRoute("POST "+delay+"/deliver", "deliverDelayed", "Deliver a delayed message now", withClient(deliverDelayed))),
		cronRoutes(),
		tagged("dead letters",
			newRoute("GET "+topic+"/dead-letters", "listDeadLetters", "List dead letters\nThe topic is the source of the messages, or a dead-letter topic.", withClient(listDeadLetters)),
			newRoute("GET "+topic+"/dead-letters/reasons", "listDeadLetterReasons", "Count dead letters by reason", withClient(listReasons)),
			newRoute("POST "+topic+"/dead-letters/redrive", "redriveDeadLetters", "Publish dead letters to their source again", withClient(redrive)),
			newRoute("POST "+topic+"/dead-letters/drop", "dropDeadLetters", "Discard dead letters", withClient(drop))),
		tagged("groups",
			newRoute("GET /v1/groups", "listGroups", "List consumer groups with their lag", withClient(listGroups)),
			newRoute("GET "+group, "getGroup", "Show a group's members, assignment and lag", withClient(getGroup)),
			newRoute("DELETE "+group, "deleteGroup", "Delete the offsets of a group without members", withClient(deleteGroup)),
			newRoute("POST "+group+"/seek", "seekGroup", "Move a group's offsets", withClient(seekGroup))),
		tagged("broker",
			newRoute("GET /v1/health", "getHealth", "List what needs attention on this node", withClient(getHealth)),
			newRoute("GET /v1/stats", "getStats", "Show this node's counters\nRates are the differences between two responses.", withClient(getStats)),
			newRoute("GET /v1/cluster", "getCluster", "Show nodes, leaders and replicas", withClient(getCluster)),
			newRoute("POST /v1/cluster/transfer", "transferLeadership", "Make another replica the leader of a partition", withClient(transferLeadership)),
			newRoute("GET /v1/me", "getCaller", "Show the caller's user and rights", getCaller),
			newRoute("POST /v1/login", "login", "Log in with a cookie\nFor browsers, whose EventSource cannot send an Authorization header. The cookie is valid on this node "+
				"for 12 hours, until the broker restarts, or until the password or token changes.", login, public, bodyLimit(maxLoginBytes)),
			newRoute("POST /v1/logout", "logout", "End the login of the cookie", logout, public),
			newRoute("GET /v1/openapi.json", "getOpenAPI", "Get this document", getOpenAPI, public, describedBy(describeOpenAPI))),
	)
}
