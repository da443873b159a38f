package outbox

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// A survey looks for all topics, and so passes all deleted rows that PostgreSQL keeps for an open snapshot. If it is
// slow, the next one comes later. The polls in between look only at the topics in use, each from its floor.
const (
	surveyPauseFactor = 20 // times the work of a survey
	maxSurveyPause    = 10 * time.Second
)

// waitingTopic is a topic that has waiting rows.
type waitingTopic struct {
	name   string
	oldest int64 // the number of the first
}

func scanWaitingTopic(rows *sql.Rows, t *waitingTopic) error { return rows.Scan(&t.name, &t.oldest) }

// poller finds the topics that have waiting rows.
type poller struct {
	nextSurvey time.Time
	lastWork   time.Duration // of the last survey
}

func (p *poller) poll(ctx context.Context, tx transaction, r *Relay) ([]waitingTopic, error) {
	started := time.Now()
	if tx.dialect == PostgreSQL && started.Before(p.nextSurvey) {
		return tx.waitingAbove(ctx, r.floors())
	}
	topics, err := tx.survey(ctx)
	work := time.Since(started) - tx.roundTrip
	lasting := min(work, p.lastWork) // one slow answer is chance
	p.nextSurvey = time.Now().Add(min(surveyPauseFactor*lasting, maxSurveyPause))
	p.lastWork = work
	return topics, err
}

// floors returns the floor of each topic in use.
func (r *Relay) floors() map[string]int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	floors := make(map[string]int64, len(r.topics))
	for name, t := range r.topics {
		if protocol.ValidClientTopic(name) == nil { // JSON may not carry other names
			floors[name] = t.sharedFloor
		}
	}
	return floors
}

// survey returns the topics that have waiting rows. It visits one row of each, where DISTINCT would read all.
func (tx transaction) survey(ctx context.Context) ([]waitingTopic, error) {
	query := fmt.Sprintf(`
		WITH RECURSIVE waiting_topics (name) AS (
			SELECT (SELECT topic FROM %[1]s WHERE refusal IS NULL ORDER BY topic LIMIT 1)
			UNION ALL
			SELECT (SELECT topic FROM %[1]s WHERE refusal IS NULL AND topic > name ORDER BY topic LIMIT 1)
			FROM waiting_topics WHERE name IS NOT NULL
		)
		SELECT name, (SELECT seq FROM %[1]s WHERE refusal IS NULL AND topic = name ORDER BY seq LIMIT 1)
		FROM waiting_topics WHERE name IS NOT NULL`, tx.table)
	return collect(ctx, tx, query, nil, scanWaitingTopic)
}

// waitingAbove returns those of the given topics that have waiting rows from their floor on. It needs PostgreSQL.
func (tx transaction) waitingAbove(ctx context.Context, floors map[string]int64) ([]waitingTopic, error) {
	list, err := json.Marshal(floors)
	if err != nil {
		return nil, err
	}
	query := fmt.Sprintf(`
		SELECT floor.key, oldest.seq FROM json_each_text($1::text::json) AS floor, LATERAL (
			SELECT seq FROM %s WHERE refusal IS NULL AND topic = floor.key AND seq >= floor.value::bigint
			ORDER BY seq LIMIT 1
		) AS oldest`, tx.table)
	return collect(ctx, tx, query, []any{string(list)}, scanWaitingTopic)
}
