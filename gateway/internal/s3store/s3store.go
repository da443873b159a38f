// Package s3store keeps a continuous backup in a bucket of S3, or of a service with the same API.
package s3store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/millrace-mq/millrace/internal/broker/backupstore"
)

const (
	// callTimeout bounds a call with its retries, because the SDK would wait forever. An object of 8 MiB needs 28 kB/s.
	callTimeout = 5 * time.Minute
	// replyTimeout bounds the wait for a reply once a request is sent. The request is then repeated.
	replyTimeout = 30 * time.Second
	// bodyAttempts is how often a download that breaks off is tried. The SDK retries only until the headers arrive.
	bodyAttempts = 3
	// idleConnections covers the concurrent reads of a restore.
	idleConnections = 128
)

type store struct {
	client *s3.Client
	bucket string
	prefix string // empty, or with a final slash
}

// Open implements backupstore.Opener. Credentials, region and endpoint come from where the SDK usually finds them.
func Open(ctx context.Context, url string) (backupstore.Store, error) {
	bucket, prefix, _ := strings.Cut(strings.TrimPrefix(url, "s3://"), "/")
	if bucket == "" || strings.ContainsAny(bucket, ":@") || strings.Contains(url, "?") {
		return nil, errors.New("a store in S3 is s3://BUCKET/PREFIX; the endpoint and the credentials come from AWS_ENDPOINT_URL and the other AWS variables")
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	transport := awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.ResponseHeaderTimeout, t.MaxIdleConnsPerHost = replyTimeout, idleConnections
	})
	settings, err := config.LoadDefaultConfig(ctx, config.WithHTTPClient(transport), config.WithDefaultRegion("us-east-1"))
	if err != nil {
		return nil, err
	}
	return &store{s3.NewFromConfig(settings, func(o *s3.Options) {
		o.UsePathStyle = o.BaseEndpoint != nil // other services rarely have a host name for each bucket
		o.Retryer = retry.AddWithErrorCodes(o.Retryer, "ConditionalRequestConflict")
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired // ranges have none, and the format has its own
	}), bucket, prefix}, nil
}

// translate names the object, and gives an error of S3 the meaning that backupstore.Store requires.
func (s *store) translate(name string, err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		switch e.ErrorCode() {
		case "PreconditionFailed":
			err = fs.ErrExist
		case "NoSuchKey":
			err = fs.ErrNotExist
		case "InvalidRange":
			err = io.ErrUnexpectedEOF
		default:
			err = e // without the request's ID, so that a repeated failure is reported once
		}
	} else if !errors.Is(err, context.Canceled) {
		err = errors.New(err.Error()) // a broken connection is neither a short object nor a failure of the broker
	}
	return fmt.Errorf("s3://%s/%s%s: %w", s.bucket, s.prefix, name, err)
}

// Create implements backupstore.Store. Objects are far below the 5 GB that one PutObject may have.
func (s *store) Create(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := s.client.PutObject(ctx, &s3.PutObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name), Body: bytes.NewReader(data), IfNoneMatch: new("*")})
	return s.translate(name, err)
}

// Read implements backupstore.Store.
func (s *store) Read(ctx context.Context, name string, pos int64, p []byte) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	size := int64(len(p))
	request := &s3.GetObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name), Range: new(fmt.Sprintf("bytes=%d-%d", pos, pos+size-1))}
	for attempt := 1; ; attempt++ {
		reply, err := s.client.GetObject(ctx, request)
		if err != nil {
			return s.translate(name, err)
		}
		_, err = io.ReadFull(reply.Body, p)
		err = errors.Join(err, reply.Body.Close())
		if reply.ContentLength != nil && *reply.ContentLength < size {
			return io.ErrUnexpectedEOF
		}
		if err == nil || attempt == bodyAttempts {
			return s.translate(name, err)
		}
	}
}

// List implements backupstore.Store. A page has at most 1,000 objects.
func (s *store) List(ctx context.Context, prefix string, each func(name string, size int64)) error {
	pages := s3.NewListObjectsV2Paginator(s.client, &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: new(s.prefix + prefix)})
	for pages.HasMorePages() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		page, err := pages.NextPage(ctx)
		cancel()
		if err != nil {
			return s.translate("", err)
		}
		for _, o := range page.Contents {
			each(strings.TrimPrefix(aws.ToString(o.Key), s.prefix), aws.ToInt64(o.Size))
		}
	}
	return nil
}

// Delete implements backupstore.Store.
func (s *store) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name)})
	return s.translate(name, err)
}
