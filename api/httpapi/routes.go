package httpapi

import (
	"net/http"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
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

func created(rt *route) { rt.status = http.StatusCreated }

func rawBody(rt *route) { rt.rawBody = true }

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
			newRoute("POST "+topic+"/messages", "publish", topicWriter, "Publish a message or a batch\nThe body is one message, whatever its type. With Content-Type application/x-ndjson "+
				"each line is a message, and all lines are validated before any is stored. A missing topic is created if the broker allows it.", withSession(publish), rawBody, describedBy(describePublish)),
			newRoute("POST "+topic+"/publish", "publishEncoded", topicWriter, "Publish one message from a JSON object\nGive either value, in base64, or text.", withSession(publishEncoded), describedBy(describeIDAndHandler), bodyLimit(maxBatchBytes)),
			newRoute("POST "+topic+"/batch", "publishBatch", topicWriter, "Publish messages that succeed or fail independently\nThe body is JSON Lines, with at most 10,000 messages. "+
				"Each has its own options and its own result.", withSession(publishBatch), rawBody, describedBy(describeBatch)),
			newRoute("POST /v1/transactions", "publishAtomic", someWriter, "Publish messages to several topics, all or none\nThe transaction is durable when the response is sent. "+
				"Its messages have at most 4 MiB together.", withSession(publishAtomic), describedBy(describeHandlerHeader), bodyLimit(maxBatchBytes)),
			newRoute("GET "+topic+"/messages", "read", onTopic(protocol.OpSubscribe), "Read, search or follow messages\nAnswers JSON Lines, ordered within each partition. With Accept: text/event-stream it follows "+
				"the topic and resumes from Last-Event-ID.", withSession(read), describedBy(describeRead)),
			newRoute("GET "+topic+"/newest", "listNewest", onTopic(protocol.OpSubscribe),
				"List the newest messages of all partitions, and then older ones\n"+
					"A page ends after 2 s of reading, so it can be short and still have next.",
				withSession(listNewest)),
			newRoute("GET /v1/search", "searchKey", onSomeTopic(protocol.OpTrace), "Find a key in all topics that the caller may read\nIt examines the newest messages and the newest 100,000 or 64 MiB of delayed batches, and returns at most 20 "+
				"of each partition. A page ends after 1,000 partitions or 2 s, so it can be empty and still have next.", withClient(search)),
			newRoute("GET "+topic+"/trace", "trace", onTopic(protocol.OpTrace), "Show what happened to messages\nGive one of offset, ticket, key, header and id.", withPartial(trace))),
		tagged("queues",
			newRoute("POST "+queue+"/receive", "receive", queueReader, "Lease messages\nEach message is hidden from other consumers until it is settled or its visibility ends.", withSession(receive)),
			newRoute("POST "+queue+"/settle", "settle", queueSettler, "Settle messages in different ways, and lease the next ones\nEach item has its own result. "+
				"The request does not wait for messages. With Accept: application/x-ndjson, the response may have two lines: the messages at once, and the results when they are committed.",
				withSession(settleAndReceive), settlesJobs, bodyLimit(maxBatchBytes), describedBy(describeSettleLines)),
			newRoute("POST "+queue+"/ack", "ack", queueSettler, "Finish messages", withSession(ack), settlesJobs, bodyLimit(maxBatchBytes)),
			newRoute("POST "+queue+"/ack-and-publish", "ackAndPublish", queueSettler, "Finish messages and publish their results, all or none\nThe receipts must come from one partition and one receive "+
				"request. Repeating the request is safe: once it has taken effect, it fails with LEASE_LOST.", withSession(ackAndPublish), settlesJobs, bodyLimit(maxBatchBytes)),
			newRoute("POST "+queue+"/nack", "nack", queueSettler, "Fail messages\nThey are delivered again after a delay, or dead-lettered after their last attempt.", withSession(nack), settlesJobs),
			newRoute("POST "+queue+"/extend", "extend", queueSettler, "Extend leases\nEach message has its own lease, so no other message is affected.", withSession(extend)),
			newRoute("POST "+queue+"/release", "release", queueSettler, "Give messages back without counting an attempt", withSession(release), settlesJobs),
			newRoute("POST "+queue+"/snooze", "snooze", queueSettler, "Give messages back for a time without counting an attempt\nIn an ordered queue, later messages with their keys wait for them.", withSession(snooze), settlesJobs),
			newRoute("POST "+queue+"/dead", "dead", queueSettler, "Dead-letter messages", withSession(dead), settlesJobs),
			newRoute("POST "+queue+"/leave", "leave", queueReader, "Say that a worker has stopped\nOtherwise it counts as present for 30 s after its last request. Its leases are not affected.", withSession(leave)),
			newRoute("GET "+queue+"/messages", "peek", onQueue(protocol.OpPeek, protocol.RightRead), "List unsettled messages without leasing them\n"+
				"With match, a page ends after 100,000 messages, 64 MiB or 2 s, so it can be empty and still have next.", withPartial(peek)),
			newRoute("GET /v1/queues", "listAllQueues", onSomeTopic(protocol.OpTopicList), "List the queues of all topics\nA page covers at most 1,000 topics with queues, so it can be empty and still have next.", withPartial(listAllQueues)),
			newRoute("GET "+topic+"/queues", "listQueues", onTopic(protocol.OpSubscriptionList), "List the queues of a topic", withPartial(listQueues)),
			newRoute("POST "+topic+"/queues", "createQueue", onTopic(protocol.OpSubscriptionCreate), "Create a queue", withClient(createQueue), created),
			newRoute("GET "+queue, "getQueue", onQueue(protocol.OpSubscriptionShow, protocol.RightDescribe), "Show a queue", withPartial(getQueue)),
			newRoute("PATCH "+queue, "alterQueue", onQueue(protocol.OpSubscriptionCreate, protocol.RightCreate), "Change a queue's settings", withClient(alterQueue)),
			newRoute("POST "+queue+"/pause", "pauseQueue", onQueue(protocol.OpSubscriptionPause, protocol.RightCreate), "Pause a queue\nNo message is leased until it is resumed. Existing leases can still be settled.", withClient(pauseQueue)),
			newRoute("POST "+queue+"/resume", "resumeQueue", onQueue(protocol.OpSubscriptionResume, protocol.RightCreate), "Resume a paused queue", withClient(resumeQueue)),
			newRoute("POST "+queue+"/purge", "purgeQueue", onQueue(protocol.OpSubscriptionPurge, protocol.RightDelete), "Discard a queue's unsettled messages\nThey count as purged, and their receipts fail with LEASE_LOST. "+
				"They stay in the topic and in other queues. Delayed messages that are not due yet are kept.", withClient(purgeQueue)),
			newRoute("POST "+queue+"/rewind", "rewindQueue", onQueue(protocol.OpSubscriptionRewind, protocol.RightDelete), "Deliver a queue's earlier messages again\nThe queue's present filter applies. "+
				"In each partition, the replay begins when the running jobs have ended.", withClient(rewindQueue)),
			newRoute("POST "+queue+"/withdraw-rewind", "withdrawRewind", onQueue(protocol.OpRewindWithdraw, protocol.RightDelete), "End a queue's rewind early\n"+
				"A rewind that waits is cancelled, and finished jobs that wait for their replay leave the queue. Leased, unfinished and new jobs stay. It is safe to repeat.", withClient(withdrawRewind)),
			newRoute("POST "+queue+"/filter-backlog", "filterBacklog", onQueue(protocol.OpBacklogFilter, protocol.RightDelete), "Apply a queue's filter to its waiting jobs\n"+
				"Ready and retrying jobs that do not match end as filtered. Leased jobs stay with their workers. It is safe to repeat.", withClient(filterBacklog)),
			newRoute("GET "+queue+"/deletion", "previewQueueDeletion",
				onQueue(protocol.OpQueueContent, protocol.RightDescribe), "Show what deleting a queue would remove",
				withClient(previewQueueDeletion)),
			newRoute("DELETE "+queue, "deleteQueue", onQueue(protocol.OpSubscriptionDelete, protocol.RightDelete), "Delete a queue\nIts messages stay in the topic.", withClient(deleteQueue))),
		tagged("topics",
			newRoute("GET /v1/topics", "listTopics", onSomeTopic(protocol.OpTopicList), "List topics", withClient(listTopics)),
			newRoute("POST /v1/topics", "createTopic", onSomeTopic(protocol.OpTopicCreate), "Create a topic", withClient(createTopic), created),
			newRoute("GET "+topic, "getTopic", onTopic(protocol.OpTopicDescribe), "Show a topic", withClient(getTopic)),
			newRoute("PATCH "+topic, "alterTopic", topicDeclarer, "Change a topic's settings\n"+
				"If that removes messages, the field removal says how many.", withClient(alterTopic)),
			newRoute("GET "+topic+"/deletion", "previewTopicDeletion", onTopic(protocol.OpTopicDescribe),
				"Show the dead letters that deleting a topic would leave behind\nIt also needs the right to read them.", withClient(previewTopicDeletion)),
			newRoute("DELETE "+topic, "deleteTopic", onTopic(protocol.OpTopicDelete), "Delete a topic with its messages and queues", withClient(deleteTopic)),
			newRoute("GET "+topic+"/backlog", "getBacklog", onTopic(protocol.OpTopicBacklog), "Show the backlog that max_backlog limits", withClient(getBacklog)),
			newRoute("GET "+topic+"/keys", "listBusiestKeys", topicReader, "Name the busiest keys\n"+
				"The sample is the topic's latest messages, from the same period in all partitions. "+
				"It has fewer messages if they would exceed 64 MiB.", withPartial(listBusiestKeys)),
			newRoute("GET "+topic+"/open-transactions", "listOpenTransactions", onTopic(protocol.OpProducerList), "List the open transactions that readers wait for\n"+
				"For each partition, it is the one with the first message. A partition without such a transaction is left out.", withPartial(listOpenTransactions)),
			newRoute("POST "+topic+"/trim", "trimTopic", onTopic(protocol.OpTopicTrim), "Remove the messages before a position", withClient(trimTopic)),
			newRoute("POST "+topic+"/compact", "compactTopic", onTopic(protocol.OpTopicCompact), "Start key compaction\n"+
				"The status is 207 if it fails in a partition, or if queues and transactions hold everything that is left to compact.", withClient(compactTopic)),
			newRoute("GET /v1/settings", "listSettings", anyUser, "Describe the settings of topics and queues", listSettings)),
		tagged("delayed messages",
			newRoute("GET "+topic+"/delayed", "listDelayed", onTopic(protocol.OpScheduleList), "List delayed messages by partition and ticket", withPartial(listDelayed)),
			newRoute("GET "+topic+"/delayed/messages", "peekDelayed", onTopic(protocol.OpSchedulePeek), "List delayed messages by due time, with their content\n"+
				"match needs the right read, bounds a page as in peek, and keeps every ticket that has several messages or more than 4,096 bytes of headers.", withPartial(peekDelayed)),
			newRoute("GET "+delay, "getDelayed", onTopic(protocol.OpScheduleRead), "Show one delayed message in full\nA delivered or cancelled one is shown until retention removes it.", withClient(getDelayed)),
			newRoute("PATCH "+delay, "moveDelayed", onTopic(protocol.OpScheduleMove), "Change when a delayed message is due", withClient(moveDelayed)),
			newRoute("DELETE "+delay, "cancelDelayed", onTopic(protocol.OpScheduleCancel), "Cancel a delayed message", withClient(cancelDelayed)),
			newRoute("POST "+delay+"/deliver", "deliverDelayed", onTopic(protocol.OpScheduleFireNow), "Deliver a delayed message now", withClient(deliverDelayed))),
		cronRoutes(),
		schemaRoutes(),
		jobRoutes(),
		activityRoutes(),
		tagged("dead letters",
			newRoute("GET "+topic+"/dead-letters", "listDeadLetters", onDeadLetters, "List dead letters\nThe topic is the source of the messages, or a dead-letter topic. "+
				"A page examines at most 100,000 letters or 64 MiB, so it can be empty and still have next.", withPartial(listDeadLetters)),
			newRoute("GET "+topic+"/dead-letters/reasons", "listDeadLetterReasons", onDeadLetters, "Count dead letters by reason", withPartial(listReasons)),
			newRoute("POST "+topic+"/dead-letters/redrive", "redriveDeadLetters", onDeadLetters, "Publish dead letters to their source again\n"+
				"Only the queue that failed a letter gets it, unless into names a topic.", withClient(redrive)),
			newRoute("POST "+queue+"/redrive", "redriveQueue", onQueue(protocol.OpSubscriptionShow, protocol.RightDescribe), "Return a queue's dead letters to that queue only\n"+
				"It also needs the rights of redriveDeadLetters.", withClient(redriveQueue)),
			newRoute("POST "+topic+"/dead-letters/drop", "dropDeadLetters", onDeadLetters, "Discard dead letters", withClient(drop))),
		tagged("groups",
			newRoute("GET /v1/groups", "listGroups", onSomeGroup(protocol.OpGroupList), "List consumer groups with their lag\nA page examines at most 1,000 groups for topic, so it can be empty and still have next.", withClient(listGroups)),
			newRoute("GET "+group, "getGroup", onGroup(protocol.OpGroupDescribe), "Show a group's members, assignment and lag", withClient(getGroup)),
			newRoute("DELETE "+group, "deleteGroup", onGroup(protocol.OpGroupDelete), "Delete the offsets of a group without members", withClient(deleteGroup)),
			newRoute("POST "+group+"/seek", "seekGroup", onGroup(protocol.OpSeek), "Move a group's offsets", withClient(seekGroup))),
		tagged("broker",
			newRoute("GET /v1/health", "getHealth", anyUser, "List what needs attention on this node", withClient(getHealth)),
			newRoute("GET /v1/stats", "getStats", onCluster(protocol.OpStats), "Show this node's counters\nRates are the differences between two responses.", withClient(getStats)),
			newRoute("GET /v1/cluster", "getCluster", onCluster(protocol.OpClusterStatus), "Show nodes, leaders and replicas", withClient(getCluster)),
			newRoute("POST /v1/cluster/transfer", "transferLeadership", onCluster(protocol.OpClusterTransfer), "Make another replica the leader of a partition", withClient(transferLeadership)),
			newRoute("GET /v1/binding", "getBinding", anyUser, "Record what a destructive request would affect\nIt needs the rights of that request. With the binding, the request keeps newer messages, "+
				"and fails with FENCED if its topic, queue, schedule, schema or group was replaced.", withClient(getBinding)),
			newRoute("GET /v1/me", "getCaller", anyUser, "Show the caller's user and rights", getCaller),
			newRoute("POST /v1/login", "login", noLogin, "Log in with a cookie\nFor browsers, whose EventSource cannot send an Authorization header. The cookie is valid for 12 hours, or until the password or token "+
				"changes. A cluster accepts it on every node. On a standalone broker, or while a cluster has no quorum, it holds on one node until that restarts.", login, bodyLimit(maxLoginBytes)),
			newRoute("POST /v1/logout", "logout", noLogin, "End the login of the cookie on every node", logout),
			newRoute("GET /v1/openapi.json", "getOpenAPI", noLogin, "Get this document", getOpenAPI, describedBy(describeOpenAPI))),
	)
}
