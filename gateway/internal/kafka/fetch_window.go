package kafka

import "time"

// This file sizes the window of a consumer: the bytes that its connection reads ahead, and that a response carries.
// A client has one Fetch in flight, so it gets at most one window for each round trip.

const (
	minWindow = 4 << 20
	maxWindow = 32 << 20

	// windowPerMillisecond is the window for each millisecond of the round trip. A nearby client keeps minWindow,
	// because more would only cost memory.
	windowPerMillisecond = 2 << 20

	// windowTime is the time in which a client must be able to take a window above minWindow. A slow client gains
	// nothing from a larger one, and would hold its memory for long.
	windowTime = time.Second

	// growthDivisor is the budget divided by the bytes by which all windows together exceed minWindow.
	growthDivisor = 8
)

// window is the size of a consumer's window, and the measurements that it follows.
type window struct {
	size    int
	growing bool // it is counted in budget.growing

	sentAt time.Time // when the last response began; zero before the first
	sent   int       // the bytes of its batches

	roundTrip time.Duration // the shortest time from a response to the next Fetch, at most windowTime
	rate      int64         // the bytes that the client would take in windowTime, judged by the last response
}

func newWindow() window { return window{size: minWindow, roundTrip: windowTime} }

// noteResponse is called before a response with n bytes of batches is written.
func (w *window) noteResponse(n int) { w.sentAt, w.sent = time.Now(), n }

// noteRequest is called when a Fetch arrives. It estimates the client's round trip and rate from the time since the
// last response.
func (w *window) noteRequest() {
	if w.sentAt.IsZero() {
		return
	}
	elapsed := time.Since(w.sentAt)
	w.roundTrip = min(w.roundTrip, elapsed)
	w.rate = int64(w.sent) * int64(windowTime) / int64(max(elapsed, time.Millisecond))
}

// useful returns the largest window from which the client would gain. A larger window only helps to bridge a long round
// trip, and only if the client reads fast enough, so both measurements limit it.
func (w *window) useful() int {
	return int(min(w.roundTrip.Milliseconds()*windowPerMillisecond, w.rate, maxWindow))
}

// resizeWindow sets the window for the next response. The window is no larger than the client can use, than the
// partitions with a backlog can fill, or than two responses of maxBytes, which is the client's limit.
func (k *consumer) resizeWindow(cursors []*cursor, maxBytes int) {
	backlog := 0
	for _, cur := range cursors {
		if cur.next < cur.end() {
			backlog = min(backlog+cur.depth(), maxWindow)
		}
	}
	twoResponses := 2 * min(maxBytes, maxWindow)
	k.setWindow(min(k.window.useful(), backlog, twoResponses))
}

// setWindow gives the consumer as much of the wanted window as the budget allows, and at least minWindow.
func (k *consumer) setWindow(wanted int) {
	growth := k.memory.conn.server.memory.allowGrowth(&k.window, wanted-minWindow)
	k.window.size = minWindow + growth
	k.memory.allowGrowth(growth)
}

// allowGrowth returns how many of the wanted bytes a window may have above minWindow. The windows that want to grow get
// equal parts, and nothing while memory is short. It reserves nothing: each delivery still asks keep.
func (b *budget) allowGrowth(w *window, wanted int) int {
	if wanted <= 0 && !w.growing {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.growing {
		b.growing--
	}
	w.growing = wanted > 0
	if !w.growing {
		return 0
	}
	b.growing++
	growth := min(wanted, b.limit/growthDivisor/b.growing)
	if !b.mayKeep(minWindow + growth) {
		return 0
	}
	return growth
}
