package peer

import (
	"io"
	"sync"
)

// connections are closed with their peer.
type connections struct {
	DelayedLink
	mu   sync.Mutex
	list []io.Closer
}

func (c *connections) keep(one io.Closer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, one)
}

// Close closes them all.
func (c *connections) Close() {
	c.DelayedLink.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, one := range c.list {
		one.Close()
	}
}
