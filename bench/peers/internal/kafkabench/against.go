package kafkabench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
)

// Pair is the turns of one side of a row on two builds of millrace.
type Pair struct {
	Row         Row
	Side        Side
	Ours, Other []Turn
}

// Against measures the Go client and the gateway beside the programs in the absolute directory other. It starts no
// JVM and saves nothing. If a pair fails, as when the other build lacks a feature, the run continues.
func Against(ctx context.Context, o Options, other string) (pairs []Pair, err error) {
	runtime.LockOSThread() // the servers die with the thread that started them
	defer runtime.UnlockOSThread()
	r := &run{Options: o}
	if r.cert, err = newCertificate(r.Dir); err != nil {
		return nil, err
	}
	var failures []error
	for _, row := range r.Rows {
		if row.kind == tools {
			fmt.Fprintf(r.Log, "%s is skipped, because it needs Java\n", row.Name)
			continue
		}
		for _, side := range row.sides {
			if side != Go && side != Gateway || ctx.Err() != nil {
				continue
			}
			pair, err := r.measurePair(ctx, row, side, other)
			if err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", row.Name, err))
				continue
			}
			pairs = append(pairs, pair)
		}
	}
	return pairs, errors.Join(append(failures, context.Cause(ctx))...)
}

func (r *run) measurePair(ctx context.Context, row Row, side Side, other string) (pair Pair, err error) {
	var both []*contender
	defer func() { err = errors.Join(err, r.release(ctx, both)) }()
	values := events(row.size)
	for _, programs := range []string{"", other} {
		c, err := r.newContender(ctx, row, side, values, programs)
		if err != nil {
			return pair, err
		}
		both = append(both, c)
	}
	turns, err := r.alternate(ctx, both, 1+r.Turns) // the first is a warm-up
	if err != nil {
		return pair, err
	}
	return Pair{Row: row, Side: side, Ours: turns[0][1:], Other: turns[1][1:]}, nil
}
