package client

import (
	"cmp"
	"iter"

	"github.com/millrace-mq/millrace/protocol"
)

// listAfter yields the items of a sorted list whose keys follow start, and an error last. fetch uses the request op to
// get the page that follows a key, and reports whether there are more pages.
func listAfter[Item any, Key cmp.Ordered](op protocol.Opcode, start Key, keyOf func(Item) Key, fetch func(after Key) ([]Item, bool, error)) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		after := start // each loop over the iterator begins again
		for {
			items, more, err := fetch(after)
			advances := len(items) > 0 && keyOf(items[len(items)-1]) > after
			if err == nil && more && !advances {
				err = pagingStuck(op)
			}
			if err != nil {
				var none Item
				yield(none, err)
				return
			}
			for _, item := range items {
				after = keyOf(item)
				if !yield(item, nil) {
					return
				}
			}
			if !more {
				return
			}
		}
	}
}

// pagingStuck returns the error for a page that announces more pages but does not advance.
func pagingStuck(op protocol.Opcode) error {
	return &protocol.Error{Code: protocol.BadFrame, Detail: op.String() + ": a page announces more pages but does not advance"}
}
