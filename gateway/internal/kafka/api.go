package kafka

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// apis is the table of the APIs and their versions.
func apis() []api {
	return []api{
		serve(0, 4, (*conn).apiVersions),
		serve(0, 1, (*conn).saslHandshake),
		serve(0, 2, (*conn).saslAuthenticate),
		serve(0, 12, (*conn).metadata),
		serve(0, 5, (*conn).initProducerID),
		pipeline(0, produceAddsVersion, (*conn).produce), // librdkafka compresses only if version 0 is listed
		serve(4, fetchByIDVersion, (*conn).fetch),
		serve(1, 9, (*conn).listOffsets),
		serve(0, 2, (*conn).describeCluster),
		serve(0, 0, (*conn).describeTopicPartitions),
		serve(1, 2, (*conn).shareFetch),
		serve(1, 2, (*conn).shareAcknowledge),

		serve(0, 4, (*conn).findCoordinator),
		serve(0, 9, (*conn).joinGroup),
		serve(0, 5, (*conn).syncGroup),
		serve(0, 4, (*conn).heartbeat),
		serve(0, 5, (*conn).leaveGroup),
		serve(1, 9, (*conn).offsetCommit),
		serve(1, 9, (*conn).offsetFetch),
		serve(0, 5, (*conn).listGroups),
		serve(0, 6, (*conn).describeGroups),
		serve(0, 2, (*conn).deleteGroups),
		serve(0, 0, (*conn).offsetDelete),
		serve(0, 1, (*conn).consumerGroupHeartbeat),
		serve(0, 1, (*conn).consumerGroupDescribe),

		serve(0, 3, (*conn).addPartitionsToTxn), // later versions are for brokers
		serve(0, 4, (*conn).addOffsetsToTxn),
		serve(0, offsetsAddVersion, (*conn).txnOffsetCommit),
		serve(0, endRaisesVersion, (*conn).endTxn),
		serve(0, 2, (*conn).listTransactions),
		serve(0, 0, (*conn).describeTransactions),
		serve(0, 0, (*conn).describeProducers),
		serve(1, 1, (*conn).writeTxnMarkers),

		serve(0, 7, (*conn).createTopics),
		serve(0, 6, (*conn).deleteTopics),
		serve(0, 3, (*conn).createPartitions),
		serve(0, 2, (*conn).deleteRecords),
		serve(0, 4, (*conn).describeConfigs),
		serve(0, 2, (*conn).alterConfigs),
		serve(0, 1, (*conn).incrementalAlterConfigs),
		serve(0, 4, (*conn).describeLogDirs),
		serve(1, 1, (*conn).listConfigResources),
		serve(0, 0, (*conn).listPartitionReassignments),

		serve(1, 3, (*conn).describeACLs),
		serve(1, 3, (*conn).createACLs),
		serve(1, 3, (*conn).deleteACLs),
		serve(0, 0, (*conn).describeUserSCRAMCredentials),
		serve(0, 0, (*conn).alterUserSCRAMCredentials),
		serve(0, 1, (*conn).describeClientQuotas),

		serve(1, 1, (*conn).shareGroupHeartbeat),
		serve(1, 1, (*conn).shareGroupDescribe),
		serve(0, 1, (*conn).describeShareGroupOffsets),
		serve(0, 0, (*conn).alterShareGroupOffsets),
		serve(0, 0, (*conn).deleteShareGroupOffsets),
	}
}

// api is a row of the table in apis: a Kafka API, the versions that the gateway supports, and the handler.
type api struct {
	key       int16
	min, max  int16
	pipelined bool
	handle    func(*conn, context.Context, kmsg.Request, kmsg.Response) (finish, error)
}

// serve makes a row whose handler runs once all earlier requests of the connection are answered. The handler fills in
// the response, which has its version and defaults. It returns an error only to close the connection: at once, or with
// errLast after the response. The request's byte slices, and the memory that the handler reserves from conn.request, are
// valid until the response is encoded. ctx ends when the connection does, or after timeoutOf; a handler that waits
// for longer uses conn.ctx, and stops waiting when conn.waits ends.
func serve[Q kmsg.Request, R kmsg.Response](min, max int16, handle func(*conn, context.Context, Q, R) error) api {
	var request Q
	return api{request.Key(), min, max, false, func(c *conn, ctx context.Context, q kmsg.Request, r kmsg.Response) (finish, error) {
		return nil, handle(c, ctx, q.(Q), r.(R))
	}}
}

// finish completes the response of a pipelined request. Its error is that of a handler.
type finish func() error

// pipeline makes a row whose handler starts a request without waiting for earlier ones. Handlers still run one at a
// time, in order. Another goroutine calls each finish exactly once, in the same order, while later handlers run; so a
// finish must not use the fields of conn that change, nor wait for memory. After an error or errLast, the contexts of
// the remaining requests have ended when their finish is called, and they get no response. finish may be nil.
func pipeline[Q kmsg.Request, R kmsg.Response](min, max int16, start func(*conn, context.Context, Q, R) (finish, error)) api {
	var request Q
	return api{request.Key(), min, max, true, func(c *conn, ctx context.Context, q kmsg.Request, r kmsg.Response) (finish, error) {
		return start(c, ctx, q.(Q), r.(R))
	}}
}

// features are what ApiVersions reports as supported and finalized.
var features = []struct {
	name  string
	level int16
}{
	// Tools such as Kafbat's UI take Kafka's release from this level, and use old APIs if they do not know it. It stands
	// for 4.0, the first release with the consumer protocol.
	{"metadata.version", 25},
	{shareFeature, shareVersion},
	{transactionFeature, transactionVersion},
}

// apiVersions lists the APIs and features of the gateway. The request also names the client's software, which the
// connection remembers in order to work around the differences between clients.
func (c *conn) apiVersions(_ context.Context, q *kmsg.ApiVersionsRequest, r *kmsg.ApiVersionsResponse) error {
	if r.ErrorCode != 0 {
		// The request's version is too new, so it was not decoded. As in Kafka, only this API is listed (KIP-511). With
		// the whole list, franz-go would not ask again, and so never name its software.
		own := c.server.apis[q.Key()]
		r.ApiKeys = []kmsg.ApiVersionsResponseApiKey{{ApiKey: own.key, MinVersion: own.min, MaxVersion: own.max}}
		return nil
	}
	c.namedSoftware, c.java = q.ClientSoftwareName != "", q.ClientSoftwareName == javaClient
	c.librdkafka, c.franz = isLibrdkafka(q.ClientSoftwareName), q.ClientSoftwareName == franzClient
	c.codec = fetchCodec(q.ClientSoftwareName)
	for _, f := range features {
		r.SupportedFeatures = append(r.SupportedFeatures, kmsg.ApiVersionsResponseSupportedFeature{Name: f.name, MinVersion: f.level, MaxVersion: f.level})
		r.FinalizedFeatures = append(r.FinalizedFeatures, kmsg.ApiVersionsResponseFinalizedFeature{Name: f.name, MinVersionLevel: f.level, MaxVersionLevel: f.level})
	}
	r.FinalizedFeaturesEpoch = 0 // the default means that they are unknown
	for _, key := range slices.Sorted(maps.Keys(c.server.apis)) {
		a := c.server.apis[key]
		if key == kmsg.Fetch.Int16() {
			a.max = c.server.newestFetch(q)
		}
		r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MinVersion: a.min, MaxVersion: a.max})
	}
	return nil
}

// isLibrdkafka recognizes the names that librdkafka and its bindings give in ApiVersions.
func isLibrdkafka(software string) bool {
	return strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka")
}
