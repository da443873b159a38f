package peer

import "context"

// forIntroduction is one request from a node of the same cluster that need not be known as a member.
const forIntroduction purpose = "introduction"

// OnIntroduction sets the handler of Introduce. The requesting node is authenticated, but need not be a member.
func (n *Net) OnIntroduction(h Handler) { n.onIntroduction = h }

// Introduce sends one small request to the OnIntroduction function of the node at addr, which has proved that it belongs
// to this cluster before its reply is read. Neither node has to know the other.
func (n *Net) Introduce(ctx context.Context, addr string, request []byte) ([]byte, error) {
	nc, _, err := n.options.connect(ctx, addr, forIntroduction, 0)
	if err != nil {
		return nil, err
	}
	return askOnce(ctx, nc, request)
}
