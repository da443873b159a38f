package kafka

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

// kmsg omits the plain fields that a version lacks, but writes every tagged field that differs from its default, and
// some defaults are not Go's zero values. Java's client refuses a tag of a later version, and librdkafka crashes. The
// gateway must send none but the features of ApiVersions, which every version with tags has.
func TestNoResponseHasAFieldThatItsVersionLacks(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		for _, a := range e.socket().ask(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse).ApiKeys {
			for version := a.MinVersion; version <= a.MaxVersion; version++ {
				e.createTopic("orders", 1)
				for _, name := range []string{"orders", fmt.Sprintf("unknown-%d-%d", a.ApiKey, version), "in valid"} {
					q, s := sampleRequest(a.ApiKey, version, name), e.socket()
					s.send(q)
					requireOnlyPlainFields(t, q, s.frame())
					require.NoError(t, s.Close())
				}
			}
		}
	})
}

func TestAClientWithANewerApiVersionsLearnsWhichToUse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := start(t).socket()
		s.send(&kmsg.ApiVersionsRequest{Version: 5})
		r := s.receive(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse)
		require.Equal(t, kerr.UnsupportedVersion.Code, r.ErrorCode)
		require.Equal(t, []kmsg.ApiVersionsResponseApiKey{{ApiKey: kmsg.ApiVersions.Int16(), MaxVersion: 4}}, r.ApiKeys)
	})
}

// sampleRequest returns a request with one element in each list, in which every string is name.
func sampleRequest(key, version int16, name string) kmsg.Request {
	q := kmsg.RequestForKey(key)
	q.SetVersion(version)
	setNames := func(v reflect.Value) {
		switch p := v.Addr().Interface().(type) {
		case *string:
			*p = name
		case **string:
			*p = &name
		case *kmsg.ConfigResourceType:
			*p = kmsg.ConfigResourceTypeTopic
		}
	}
	walk(reflect.ValueOf(q), func(v reflect.Value, s *shape) {
		for _, i := range s.lists {
			v.Field(i).Set(reflect.MakeSlice(v.Field(i).Type(), 1, 1))
			setNames(v.Field(i).Index(0))
		}
		for _, field := range v.Fields() {
			setNames(field)
		}
	})
	switch q := q.(type) { // these need more to succeed
	case *kmsg.ProduceRequest:
		q.Acks, q.Topics[0].Partitions = -1, batchWith("a").request().Topics[0].Partitions
	case *kmsg.CreateTopicsRequest:
		q.Topics[0] = kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: 1, ReplicationFactor: 1}
	case *kmsg.DescribeConfigsRequest:
		q.Resources[0].ConfigNames, q.IncludeSynonyms = nil, true
	}
	return q
}

func requireOnlyPlainFields(t *testing.T, q kmsg.Request, frame []byte) {
	r, body := q.ResponseKind(), frame[4:]
	what := fmt.Sprintf("version %d of %s", q.GetVersion(), kmsg.NameForKey(q.Key()))
	if r.IsFlexible() && r.Key() != kmsg.ApiVersions.Int16() {
		require.Zero(t, body[0], "the header of %s has tagged fields", what)
		body = body[1:]
	}
	require.NoError(t, r.ReadFrom(body), what)
	require.Equal(t, r.AppendTo(nil), body, "%s has bytes that are no field of it", what)
	if versions, ok := r.(*kmsg.ApiVersionsResponse); ok {
		versions.SupportedFeatures, versions.FinalizedFeatures, versions.FinalizedFeaturesEpoch = nil, nil, -1
		body = r.AppendTo(nil)
	}
	walk(reflect.ValueOf(r), func(v reflect.Value, s *shape) {
		if s.tags < 0 {
			return
		}
		// The first byte that one more tag changes is the count of the struct's tags.
		tags := v.Field(s.tags).Addr().Interface().(*kmsg.Tags)
		tags.Set(1000, nil)
		longer := r.AppendTo(nil)
		*tags = kmsg.Tags{}
		for i := range body {
			if body[i] != longer[i] {
				require.Zero(t, body[i], "%s has tagged fields in %s", what, v.Type())
				return
			}
		}
	})
}
