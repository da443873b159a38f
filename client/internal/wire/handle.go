package wire

// Handle lets package raw reach the connections of a client.Client, which embeds it. Its method is unexported, so that
// the client's API gains nothing.
type Handle struct {
	shared *Link
}

// NewHandle returns the handle of a client's shared connection.
func NewHandle(shared *Link) Handle { return Handle{shared} }

func (h Handle) sharedLink() *Link { return h.shared }

// Holder is a type that embeds a Handle.
type Holder interface {
	sharedLink() *Link
}

// LinkOf returns a client's shared connection.
func LinkOf(h Holder) *Link { return h.sharedLink() }

// PeerOf returns the peer from which a client makes its connections.
func PeerOf(h Holder) *Peer { return h.sharedLink().peer }
