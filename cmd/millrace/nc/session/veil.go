package session

import (
	"bytes"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// mask replaces each byte of a secret.
const mask = "*"

// secret reports whether a frame with this header can contain credentials: AUTH in both directions, and the requests
// that set a user's password keys or token.
func secret(h *protocol.Header) bool {
	var op protocol.Opcode
	switch h.Magic() {
	case protocol.MagicRequest, protocol.MagicResponse:
		op = h.Opcode()
	}
	switch op {
	case protocol.OpUserPut, protocol.OpUserDefine, protocol.OpScramPut, protocol.OpTokenPut:
		return h.Magic() == protocol.MagicRequest
	}
	return op == protocol.OpAuth
}

// Masked returns a valid copy of frame with each byte of its tokens, proofs and password keys masked. It returns frame
// itself if there is nothing to mask.
func Masked(frame []byte) []byte {
	h := protocol.HeaderOf(frame)
	if len(frame) < protocol.HeaderSize || !secret(h) || h.Magic() == protocol.MagicResponse && h.Status() != protocol.OK {
		return frame
	}
	at := protocol.HeaderSize + int(h.KeySize())
	if at > len(frame) {
		return maskFrom(frame, protocol.HeaderSize)
	}
	if payload, ok := maskedPayload(h, frame[at:]); ok && len(payload) == len(frame)-at {
		return append(bytes.Clone(frame[:at]), payload...)
	}
	return maskFrom(frame, at) // the payload cannot be taken apart, so all of it is masked
}

// maskedPayload decodes the payload of a frame that has credentials, and encodes it again with asterisks in place of
// each secret, so that its other fields stay readable. It returns false if the payload cannot be decoded.
func maskedPayload(h *protocol.Header, payload []byte) ([]byte, bool) {
	stars := func(s string) string { return strings.Repeat(mask, len(s)) }
	switch {
	case h.Magic() == protocol.MagicResponse:
		var m access.AuthReply
		err := m.Decode(payload)
		m.Data = stars(m.Data)
		return m.AppendTo(nil), err == nil
	case h.Opcode() == protocol.OpAuth:
		var m access.Auth
		err := m.Decode(payload)
		m.Data = stars(m.Data)
		return m.AppendTo(nil), err == nil
	case h.Opcode() == protocol.OpScramPut:
		var m access.ScramPut
		err := m.Decode(payload)
		m.Salt, m.StoredKey, m.ServerKey = stars(m.Salt), stars(m.StoredKey), stars(m.ServerKey)
		return m.AppendTo(nil), err == nil
	case h.Opcode() == protocol.OpUserDefine:
		var m access.UserDefine
		err := m.Decode(payload)
		for _, field := range []*string{&m.Keys.Salt, &m.Keys.StoredKey, &m.Keys.ServerKey, &m.User.Salt, &m.User.StoredKey, &m.User.ServerKey} {
			*field = stars(*field)
		}
		return m.AppendTo(nil), err == nil
	case h.Opcode() == protocol.OpTokenPut:
		var m access.TokenPut
		err := m.Decode(payload)
		m.Hash = stars(m.Hash)
		return m.AppendTo(nil), err == nil
	}
	var m access.UserPut
	err := m.Decode(payload)
	m.Salt, m.StoredKey, m.ServerKey = stars(m.Salt), stars(m.StoredKey), stars(m.ServerKey)
	return m.AppendTo(nil), err == nil
}

// maskFrom masks everything after a position.
func maskFrom(frame []byte, at int) []byte {
	return append(bytes.Clone(frame[:at]), strings.Repeat(mask, len(frame)-at)...)
}

// Veil masks the secrets in one direction of a stream. Bytes that may belong to a frame with a secret are held until
// the frame is complete; everything else passes at once. Nothing is masked after corruption has made frame
// boundaries unrecognizable.
//
// Bounds: memory of the largest frame.
type Veil struct {
	feed    *Feed
	held    []byte // starts at a frame boundary
	emitted int    // bytes of held that were already passed on
}

// NewVeil returns a Veil for the start of a stream.
func NewVeil() *Veil { return &Veil{feed: NewFeed()} }

// Give takes the next bytes of the stream, and returns those that can be passed on, with the secrets in complete frames
// masked. The start of an incomplete frame is held back if its header is incomplete or announces a secret. Any other
// bytes pass at once.
func (v *Veil) Give(b []byte) (out []byte) {
	v.held = append(v.held, b...)
	v.feed.Give(b)
	for {
		p, err := v.feed.Next()
		if err != nil || p.Size > int64(len(v.held)) {
			break
		}
		n := int(p.Size)
		piece := v.held[:n]
		if p.Frame && v.emitted == 0 { // emitted counts the held bytes that have been passed on already
			piece = Masked(piece)
		}
		out = append(out, piece[min(v.emitted, n):]...)
		v.held, v.emitted = v.held[n:], max(0, v.emitted-n)
	}
	// Hold back the rest while it may be the start of a frame with a secret.
	if v.emitted == 0 && !v.feed.Lost() && (len(v.held) < protocol.HeaderSize || secret(protocol.HeaderOf(v.held))) {
		return out
	}
	out = append(out, v.held[v.emitted:]...)
	v.emitted = len(v.held)
	if v.feed.Lost() {
		v.held, v.emitted = nil, 0
	}
	return out
}

// End returns the bytes that are still held at the end of the stream. In a truncated frame with a secret, everything
// after the header is masked.
func (v *Veil) End() []byte {
	rest := v.held[v.emitted:]
	if v.emitted == 0 && len(rest) >= protocol.HeaderSize && secret(protocol.HeaderOf(rest)) {
		rest = maskFrom(rest, protocol.HeaderSize)
	}
	v.held, v.emitted = nil, 0
	return rest
}
