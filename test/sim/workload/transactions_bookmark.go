package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// txnBookmarkGroup has only an offset in the first partition of paymentsTopic. Two producers take turns to move it, so that
// both can have an offset pending. In a pipeline, the next owner would wait instead.
const txnBookmarkGroup = "txn-bookmark"

func (w *transactions) startBookmark() {
	if !w.On("transactions.bookmark", 70) {
		return
	}
	w.history.Pipelines = append(w.history.Pipelines, &model.TxnPipeline{Group: txnBookmarkGroup, Topic: paymentsTopic, OffsetsOnly: true})
	w.Repeat(txnBookmarkGroup, 100*time.Millisecond, func(ctx context.Context, _ *rand.Rand) {
		w.runProducer(ctx, "bookmark-a", func(first *txnProducer) {
			w.runProducer(ctx, "bookmark-b", func(second *txnProducer) {
				for w.Loaded() && w.moveBookmark(first, second) {
				}
			})
		})
	})
}

// moveBookmark lets each producer move the group by one message, and reports whether they can go on. Their earlier commits
// must have taken effect, as they have after a new producer has taken the ID, and after an abort.
func (w *transactions) moveBookmark(producers ...*txnProducer) bool {
	first := producers[0]
	offsets, err := w.nextBookmarks(first.Process, len(producers))
	if err != nil || len(offsets) < len(producers) {
		return Sleep(first.Alive, 300*time.Millisecond)
	}
	slow := w.Fault("transactions.slow_bookmark", 80) && first.rng.IntN(4) > 0
	for i, p := range producers {
		t := p.begin()
		if t == nil || t.CommitOffset(txnBookmarkGroup, paymentsTopic, 0, offsets[i]) != nil {
			return false
		}
		w.Note(p.Name, "moves the bookmark to %d", offsets[i])
		w.locked(func() { t.history.Offsets = []model.TxnOffset{bookmarkAt(offsets[i])} })
		if slow { // the first offset takes effect while the second is pending, which a new leader must replay
			p.delayMarker(0, 300*time.Millisecond+time.Duration(i)*2*time.Second)
		}
		if t.commit() == model.Unknown {
			return false
		}
	}
	if first.rng.IntN(4) == 0 {
		return false
	}
	for _, p := range producers {
		if t := p.begin(); t == nil || !t.abort() {
			return false
		}
	}
	return true
}

// nextBookmarks records the group's position, and returns the offsets after up to n further messages.
func (w *transactions) nextBookmarks(p *Process, n int) (offsets []uint64, err error) {
	ctx, cancel := context.WithTimeout(p.Alive, operatorPatience)
	defer cancel()
	var committed map[uint32]uint64
	call, err := w.Call(func() (err error) {
		committed, err = p.committed(ctx, txnBookmarkGroup, paymentsTopic)
		return err
	})
	w.Note(p.Name, "finds the bookmark at %d, error %v", committed[0], err)
	if err != nil {
		return nil, err
	}
	position := model.TxnPosition{Call: call, TxnOffset: bookmarkAt(committed[0]), Stable: true}
	w.locked(func() { w.history.Positions = append(w.history.Positions, position) })
	for r, err := range p.Read(ctx, paymentsTopic, client.OfPartition(0), client.From(protocol.At(position.Offset)), client.Until(protocol.End)) {
		if err != nil {
			return nil, err
		}
		if offsets = append(offsets, r.Offset+1); len(offsets) == n {
			break
		}
	}
	return offsets, nil
}

func bookmarkAt(offset uint64) model.TxnOffset {
	return model.TxnOffset{Group: txnBookmarkGroup, TopicPartition: model.TopicPartition{Topic: paymentsTopic}, Offset: offset}
}
