// Package s3store keeps a continuous backup in a bucket of S3, or of a service with the same API.
//
// The SDK decides which errors are temporary, but backupstore repeats the requests. The SDK's own retries end once the
// headers of a download have arrived, and do not limit the concurrency.
package s3store

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
)

// directoryBucketSuffix is reserved for the names of directory buckets.
const directoryBucketSuffix = "--x-s3"

type store struct {
	clients *clients
	bucket  string
	prefix  string // empty, or with a final slash

	// isDirectoryBucket is for S3 Express, which lists only whole directories, and does not support Content-MD5.
	isDirectoryBucket bool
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
	clients, err := newClients(ctx)
	if err != nil {
		return nil, err
	}
	return &store{clients: clients, bucket: bucket, prefix: prefix, isDirectoryBucket: strings.HasSuffix(bucket, directoryBucketSuffix)}, nil
}

var (
	throttles  = retry.IsErrorThrottles(retry.DefaultThrottles)
	retryables = retry.IsErrorRetryables(retry.DefaultRetryables)

	// alsoTemporary are a race between conditional writes, an upload that was damaged or cut short on its way, and a
	// session that is renewed late.
	alsoTemporary = []string{"ConditionalRequestConflict", "BadDigest", "IncompleteBody", "ExpiredToken"}
)

// statusOf returns the HTTP status of a failed request, or 0.
func statusOf(err error) int {
	if reply, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		return reply.HTTPStatusCode()
	}
	return 0
}

// regionOf returns the bucket's region if a failed request was sent to another one, and otherwise "".
func regionOf(err error, code string) string {
	reply, ok := errors.AsType[*awshttp.ResponseError](err)
	if !ok || code != "PermanentRedirect" && code != "AuthorizationHeaderMalformed" {
		return ""
	}
	return reply.Response.Header.Get("X-Amz-Bucket-Region")
}

// translate converts an error of the SDK to the form that backupstore expects, and adds the URL of the object.
// backupstore decides by the result whether the object exists already, is missing or is too short, and whether to retry
// the request or to slow down. It returns nil for nil, and the context's error if that has ended.
func (s *store) translate(ctx context.Context, name string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	// The cause is not wrapped, so that a broken connection is taken neither for a short object nor for a failure of the
	// broker.
	code, cause := "", errors.New(err.Error())
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		code, cause = e.ErrorCode(), e // without the request's ID, so that a repeated failure is reported once
	}
	status := statusOf(err)
	brokenReply := status/100 == 2 // its body could not be read or parsed
	switch region := regionOf(err, code); {
	case region != "":
		cause = fmt.Errorf("the bucket is in another region, so set AWS_REGION=%.40s: %w", region, cause)
	case code == "PreconditionFailed":
		cause = fs.ErrExist
	case code == "NoSuchKey":
		cause = fs.ErrNotExist
	case code == "InvalidRange":
		cause = io.ErrUnexpectedEOF
	case throttles.IsErrorThrottle(err).Bool(), status == http.StatusServiceUnavailable, status == http.StatusTooManyRequests:
		cause = backupstore.Throttled(cause)
	case retryables.IsErrorRetryable(err).Bool(), slices.Contains(alsoTemporary, code), brokenReply:
		cause = backupstore.Temporary(cause)
	}
	return s.named(name, cause)
}

func (s *store) named(name string, err error) error {
	return fmt.Errorf("s3://%s/%s%s: %w", s.bucket, s.prefix, name, err)
}

// translateMissing is translate for a request whose object may not exist. A service answers 403 instead of 404 if the
// caller may list only a prefix of the bucket, so a listing decides what that means.
func (s *store) translateMissing(ctx context.Context, name string, err error) error {
	if statusOf(err) != http.StatusForbidden || retryables.IsErrorRetryable(err).Bool() {
		return s.translate(ctx, name, err)
	}
	exists := false
	if _, err := s.ListPage(ctx, name, "", func(listed string, _ int64) { exists = exists || listed == name }); err != nil {
		return err
	}
	if !exists {
		return s.named(name, fs.ErrNotExist)
	}
	return s.translate(ctx, name, err)
}

// progressReader reports the progress of a request.
type progressReader struct {
	io.Reader
	ctx context.Context
}

// Read implements io.Reader. It also tells backupstore that the request is making progress, so that a slow transfer is
// not taken for a stalled one.
func (r progressReader) Read(p []byte) (int, error) {
	backupstore.Progress(r.ctx)
	return r.Reader.Read(p)
}

// Create implements backupstore.Store. Objects are far below the 5 GB that one PutObject may have.
//
// A bucket with Object Lock demands a checksum. Over HTTPS the SDK would send one as a trailer, which some services
// refuse and others store as part of the object. Content-MD5 is the one that S3 has always had.
func (s *store) Create(ctx context.Context, name string, data []byte) error {
	content := bytes.NewReader(data)
	body := struct {
		io.Reader
		io.Seeker
	}{progressReader{content, ctx}, content}
	request := &s3.PutObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name), Body: body, IfNoneMatch: new("*")}
	if !s.isDirectoryBucket {
		sum := md5.Sum(data)
		request.ContentMD5 = new(base64.StdEncoding.EncodeToString(sum[:]))
	}
	_, err := s.clients.current(ctx).PutObject(ctx, request)
	return s.translate(ctx, name, err)
}

// Read implements backupstore.Store: it fills p with the bytes of an object from the position pos on. An object that is
// too short gives io.ErrUnexpectedEOF. A download that breaks off is reported as temporary instead, so that it is
// retried and not taken for a damaged backup.
func (s *store) Read(ctx context.Context, name string, pos int64, p []byte) error {
	size := int64(len(p))
	reply, err := s.clients.current(ctx).GetObject(ctx, &s3.GetObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name), Range: new(fmt.Sprintf("bytes=%d-%d", pos, pos+size-1))})
	if err != nil {
		return s.translateMissing(ctx, name, err)
	}
	_, err = io.ReadFull(progressReader{reply.Body, ctx}, p)
	err = errors.Join(err, reply.Body.Close())
	switch {
	case reply.ContentLength != nil && *reply.ContentLength < size:
		return io.ErrUnexpectedEOF
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return s.named(name, backupstore.Temporary(errors.New("the download broke off: "+err.Error())))
}

// List implements backupstore.Store.
func (s *store) List(ctx context.Context, prefix string, each func(name string, size int64)) error {
	token, err := s.ListPage(ctx, prefix, "", each)
	for err == nil && token != "" {
		token, err = s.ListPage(ctx, prefix, token, each)
	}
	return err
}

// ListPage implements backupstore.Pager. A page has at most 1,000 objects.
func (s *store) ListPage(ctx context.Context, prefix, token string, each func(name string, size int64)) (next string, err error) {
	listed := s.prefix + prefix
	if s.isDirectoryBucket {
		listed, _ = path.Split(listed)
	}
	request := &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: &listed}
	if token != "" {
		request.ContinuationToken = &token
	}
	page, err := s.clients.current(ctx).ListObjectsV2(ctx, request)
	if err != nil {
		return "", s.translate(ctx, "", err)
	}
	for _, o := range page.Contents {
		if name := strings.TrimPrefix(aws.ToString(o.Key), s.prefix); strings.HasPrefix(name, prefix) {
			each(name, aws.ToInt64(o.Size))
		}
	}
	if !aws.ToBool(page.IsTruncated) {
		return "", nil
	}
	return aws.ToString(page.NextContinuationToken), nil
}

// Delete implements backupstore.Store.
func (s *store) Delete(ctx context.Context, name string) error {
	_, err := s.clients.current(ctx).DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket, Key: new(s.prefix + name)})
	if err = s.translateMissing(ctx, name, err); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
