package kafka

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// apis is the table of the APIs and their versions.
func apis() []api {
	return []api{
		serve(0, 4, (*conn).apiVersions),
		serve(0, 12, (*conn).metadata),
		serve(0, 4, (*conn).initProducerID),
		serve(0, 9, (*conn).produce), // librdkafka compresses only if version 0 is listed
		serve(4, 12, (*conn).fetch),
		serve(1, 6, (*conn).listOffsets),
		serve(0, 1, (*conn).describeCluster),
	}
}

// api is a row of the table.
type api struct {
	key      int16
	min, max int16
	handle   func(*conn, context.Context, kmsg.Request, kmsg.Response) error
}

// serve makes a row. The handler fills in the response, which has its version and defaults. It returns an error only to
// close the connection. The request's byte slices are valid until it returns. ctx ends when the connection does, or
// after requestTimeout; a handler that waits for longer uses conn.ctx, and stops waiting when conn.closing ends.
func serve[Q kmsg.Request, R kmsg.Response](min, max int16, handle func(*conn, context.Context, Q, R) error) api {
	var request Q
	return api{request.Key(), min, max, func(c *conn, ctx context.Context, q kmsg.Request, r kmsg.Response) error {
		return handle(c, ctx, q.(Q), r.(R))
	}}
}

func (c *conn) apiVersions(_ context.Context, _ *kmsg.ApiVersionsRequest, r *kmsg.ApiVersionsResponse) error {
	for _, key := range slices.Sorted(maps.Keys(c.server.apis)) {
		a := c.server.apis[key]
		r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MinVersion: a.min, MaxVersion: a.max})
	}
	return nil
}
