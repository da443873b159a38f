package service

import (
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// upload turns numbered chunks, which may be repeated or out of order, into a stream.
//
// Bounds: adminwire.RestoreWindow chunks.
type upload struct {
	life    context.Context
	arrived chan struct{} // capacity 1

	mu     sync.Mutex
	chunks map[uint64]string
	next   uint64

	// owned by the reader
	unread string
	last   bool
}

func newUpload(ctx context.Context) *upload {
	return &upload{life: ctx, arrived: make(chan struct{}, 1), chunks: map[uint64]string{}}
}

// put stores a chunk of the backup file until the restore reads it. Chunks may arrive out of order within
// RestoreWindow, and the repeat of one that was already read is ignored.
func (u *upload) put(chunk uint64, data string) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if chunk >= u.next+adminwire.RestoreWindow {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("chunk %d is too far ahead of chunk %d", chunk, u.next)}
	}
	if chunk >= u.next {
		u.chunks[chunk] = data
		concurrent.Wake(u.arrived)
	}
	return nil
}

// position returns the first chunk that was not taken.
func (u *upload) position() uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.next
}

// take makes the next chunk the one being read, and reports whether it has arrived. A chunk that is not full is the
// last.
func (u *upload) take() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	data, ok := u.chunks[u.next]
	if ok {
		delete(u.chunks, u.next)
		u.next++
		u.unread, u.last = data, len(data) < adminwire.RestoreChunkBytes
	}
	return ok
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (int, error) {
	for u.unread == "" {
		if u.last {
			return 0, io.EOF
		}
		if u.take() {
			continue
		}
		select {
		case <-u.arrived:
		case <-u.life.Done():
			return 0, u.life.Err()
		}
	}
	n := copy(p, u.unread)
	u.unread = u.unread[n:]
	return n, nil
}
