// Package scram implements SCRAM-SHA-256 (RFC 5802 and RFC 7677). The client proves that it knows the password, and
// the broker that it knows the derived key, without sending either. The broker's side also has SCRAM-SHA-512.
//
//	client                                             broker
//	n,,n=user,r=<client nonce>               ──▶       looks the user up
//	                                         ◀──       r=<both nonces>,s=<salt>,i=<iterations>
//	c=biws,r=<both nonces>,p=<proof>         ──▶       compares with the stored key
//	                                         ◀──       v=<signature>
//
// Channel binding is not supported: TLS protects names and data, and an authorization ID must be the user. Passwords
// must be UTF-8 without control characters, and are not normalized (RFC 4013).
//
// The package is deterministic: the caller supplies nonces and salts.
package scram

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// Mechanism is the mechanism's name in AUTH.
const Mechanism = "SCRAM-SHA-256"

// Limits on what each side accepts from the other.
const (
	Iterations    = 15_000    // default; RFC 7677 asks for 4,096 at least
	MinIterations = 4096      // a broker stores no fewer, and a client accepts no fewer
	MaxIterations = 1_000_000 // a client accepts no more, because the broker is not yet authenticated
	KeySize       = sha256.Size
	SaltSize      = 16 // bytes of a new salt
	MinSalt       = 8  // bytes
	MaxSalt       = 64 // bytes
	NonceSize     = 18 // bytes of a new nonce, before base64
	MaxMessage    = 1024
	MaxPassword   = 512
	maxNonce      = 256
)

// Verifier is what a broker stores for a password. It is not enough to log in, but allows guessing the password
// offline and impersonating the broker.
type Verifier struct {
	Salt       []byte
	Iterations uint32
	StoredKey  [KeySize]byte // SHA-256 of the client's key
	ServerKey  [KeySize]byte
}

// Check refuses a verifier that Derive could not have produced.
func (v *Verifier) Check() error {
	switch {
	case len(v.Salt) < MinSalt || len(v.Salt) > MaxSalt:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("salt of %d bytes, want %d to %d", len(v.Salt), MinSalt, MaxSalt)}
	case v.Iterations < MinIterations || v.Iterations > MaxIterations:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%d iterations, want %d to %d", v.Iterations, MinIterations, MaxIterations)}
	}
	return nil
}

// CheckPassword refuses a password that is empty, longer than 512 bytes, not UTF-8, or has control characters.
func CheckPassword(password string) error {
	why := ""
	switch {
	case password == "":
		why = "is empty"
	case len(password) > MaxPassword:
		why = fmt.Sprintf("has %d bytes, at most %d", len(password), MaxPassword)
	case !utf8.ValidString(password):
		why = "is not UTF-8"
	case strings.ContainsFunc(password, func(r rune) bool { return r < 0x20 || r == 0x7F }):
		why = "has a control character"
	default:
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "password " + why}
}

// Derive computes the verifier of a password.
//
// Errors: those of CheckPassword and Verifier.Check.
func Derive(password string, salt []byte, iterations uint32) (Verifier, error) {
	v := Verifier{Salt: salt, Iterations: iterations}
	if err := v.Check(); err != nil {
		return Verifier{}, err
	}
	if err := CheckPassword(password); err != nil {
		return Verifier{}, err
	}
	var w work
	secret, err := derivation{Mechanism, password, string(salt), iterations}.salted()
	if err != nil {
		return Verifier{}, err
	}
	v.StoredKey = [KeySize]byte(w.sum(w.mac(secret[:], "Client Key")))
	v.ServerKey = [KeySize]byte(w.mac(secret[:], "Server Key"))
	return v, nil
}

// work counts what was hashed: tests use it to show that an unknown user costs as much as a known one.
type work struct {
	mechanism string // empty = Mechanism
	hashes    int
}

// mac returns the HMAC of text with the mechanism's hash function. It counts as two hashes, because an HMAC runs the
// function twice (see work).
func (w *work) mac(key []byte, text string) []byte {
	w.hashes += 2
	m := hmac.New(hashOf(w.mechanism), key)
	m.Write([]byte(text))
	return m.Sum(nil)
}

func (w *work) sum(b []byte) []byte {
	w.hashes++
	h := hashOf(w.mechanism)()
	h.Write(b)
	return h.Sum(nil)
}

func xor(a, b []byte) []byte {
	out := make([]byte, len(a))
	subtle.XORBytes(out, a, b)
	return out
}

func malformed(format string, args ...any) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: "SCRAM: " + fmt.Sprintf(format, args...)}
}

// attributes splits a SCRAM message of the form a=1,b=2 and returns the values. names has one letter for each attribute
// that the message must begin with, in order. Further attributes are extensions, which are returned too and may be
// ignored. The attribute m announces an extension that must not be ignored, so it is refused.
func attributes(message, names string) ([]string, error) {
	if len(message) > MaxMessage {
		return nil, malformed("message of %d bytes, at most %d", len(message), MaxMessage)
	}
	parts := strings.Split(message, ",")
	if len(parts) < len(names) {
		return nil, malformed("message of %d attributes, want %d", len(parts), len(names))
	}
	for i, p := range parts {
		switch {
		case strings.HasPrefix(p, "m="):
			return nil, malformed("unsupported mandatory extension")
		case len(p) < 2 || p[1] != '=' || i < len(names) && p[0] != names[i]:
			return nil, malformed("attribute %d is not %q", i+1, names[min(i, len(names)-1):min(i, len(names)-1)+1])
		}
		parts[i] = p[2:]
	}
	return parts, nil
}

// checkNonce refuses a nonce that is empty, too long or not printable ASCII. RFC 5802 also forbids a comma, but one in
// a received message has already ended the attribute.
func checkNonce(nonce string) error {
	if nonce == "" || len(nonce) > maxNonce || strings.ContainsFunc(nonce, func(r rune) bool { return r <= 0x20 || r >= 0x7F }) {
		return malformed("nonce of %d bytes that is empty, too long or not printable", len(nonce))
	}
	return nil
}

// key decodes a proof or a signature of a SCRAM message, which must be exactly size bytes in base64.
func key(text string, size int) ([]byte, error) {
	b, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != size {
		return nil, malformed("expected a base64 proof of %d bytes", size)
	}
	return b, nil
}

func b64(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// escape and unescape are those of a saslname.
var escape = strings.NewReplacer("=", "=3D", ",", "=2C")

// unescape decodes the user name of a SCRAM message, in which =2C stands for a comma and =3D for an equals sign. RFC
// 5802 allows no other use of the equals sign, which is detected by escaping the result again.
func unescape(name string) (string, error) {
	out := strings.ReplaceAll(strings.ReplaceAll(name, "=2C", ","), "=3D", "=")
	if escape.Replace(out) != name {
		return "", malformed("user name with a bare =")
	}
	return out, nil
}

// parseIterations reads a count without sign or leading zero.
func parseIterations(text string) (uint32, error) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil || strconv.FormatUint(n, 10) != text {
		return 0, malformed("iteration count is not a number")
	}
	return uint32(n), nil
}
