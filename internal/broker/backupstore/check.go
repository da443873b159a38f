package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
)

// Check returns a *Damage if an object of the chain has vanished or changed its size.
func (w *Writer) Check(ctx context.Context) error {
	found := map[string]int64{}
	if err := w.chain.store.List(ctx, chainDir(w.chain.number), func(name string, size int64) { found[name] = size }); err != nil {
		return err
	}
	for name, written := range w.chain.sizes {
		switch size, there := found[name]; {
		case !there:
			return w.chain.damage(name, isMissing)
		case size != written:
			return w.chain.damage(name, isTruncated)
		}
	}
	return nil
}

// CheckNewest returns ErrSecondWriter if the next chain has begun. Restores prefer that chain, so they would overlook
// further points of this one.
func (w *Writer) CheckNewest(ctx context.Context) error {
	name := ID{w.chain.number + 1, 1}.name()
	switch err := w.chain.store.Read(ctx, name, 0, make([]byte, 1)); {
	case err == nil:
		return fmt.Errorf("%w: it has created %s", ErrSecondWriter, name)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	default:
		return err
	}
}

// ErrOverwrites is the error of a store that ignores conditional writes.
var ErrOverwrites = errors.New("the store ignores If-None-Match, so a second backup could destroy points; use one with conditional writes")

// Probe checks that the store accepts an object, and refuses to replace it. The empty object is pruned with the chain.
func (w *Writer) Probe(ctx context.Context) error {
	for range 2 {
		err := w.chain.store.Create(ctx, object{SHA256: digest(nil)}.name(w.chain.number), nil)
		if errors.Is(err, fs.ErrExist) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return ErrOverwrites
}
