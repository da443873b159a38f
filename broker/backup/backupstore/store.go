package backupstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// Store holds immutable objects. It is safe for concurrent use.
//
// An implementation makes one attempt for each call, and marks the errors that another attempt may cure with Temporary
// or Throttled. It calls Progress during a long transfer, and fails with the context's error if that ends.
type Store interface {
	// Create stores an object durably, whole or not at all. It fails with fs.ErrExist if the name is taken, which an
	// earlier attempt of the same call may have caused.
	Create(ctx context.Context, name string, data []byte) error
	// Read fills p, which is not empty, from pos. It fails with fs.ErrNotExist, or io.ErrUnexpectedEOF for a shorter object.
	Read(ctx context.Context, name string, pos int64, p []byte) error
	// List calls each for the objects whose names begin with prefix, in any order.
	List(ctx context.Context, prefix string, each func(name string, size int64)) error
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
}

// Pager is implemented by a Store whose List needs many requests, so that each can be repeated alone.
type Pager interface {
	// ListPage is List for the page with a token, which is empty for the first. next is empty after the last page.
	ListPage(ctx context.Context, prefix, token string, each func(name string, size int64)) (next string, err error)
}

type temporaryError struct {
	error
	throttled bool
}

// Unwrap returns the store's error.
func (e *temporaryError) Unwrap() error { return e.error }

// Temporary marks the error of a request that should be repeated.
func Temporary(err error) error { return &temporaryError{error: err} }

// Throttled is Temporary for a store that asks for fewer requests.
func Throttled(err error) error { return &temporaryError{error: err, throttled: true} }

// Opener opens the store at a URL.
type Opener func(ctx context.Context, url string) (Store, error)

type openerKey struct{}

// WithS3 lets Open use S3, whose SDK is no dependency of this module.
func WithS3(ctx context.Context, open Opener) context.Context {
	return context.WithValue(ctx, openerKey{}, open)
}

// IsURL reports whether a location is a URL and not a path.
func IsURL(location string) bool { return strings.Contains(location, "://") }

// Open returns the store at a path or URL, without accessing it. The store repeats requests that fail temporarily, and
// calls warn, from any goroutine, if that takes long.
func Open(ctx context.Context, location string, warn func(error)) (Store, error) {
	open, hasS3 := ctx.Value(openerKey{}).(Opener)
	switch {
	case location == "" || location == "-" || IsURL(location) && !strings.HasPrefix(location, "s3://"):
		return nil, fmt.Errorf("%q is not a store: give a directory or s3://BUCKET/PREFIX", location)
	case !IsURL(location):
		return newTransfer(Directory(location), warn), nil
	case !hasS3:
		return nil, errors.New("for a store in S3, run the same command with millrace-gateway instead of millrace")
	}
	store, err := open(ctx, location)
	if err != nil {
		return nil, err
	}
	return newTransfer(store, warn), nil
}
