package scram

import "sync"

// Cache keeps the last salted password, so that a client derives it once and not for each connection, as RFC 5802
// allows. Do not share one among parties that distrust each other: the time of a login shows whether it was a hit.
//
// Ownership: safe for concurrent use. The zero value is ready.
type Cache struct {
	mu   sync.Mutex // held while deriving, so that connections which open together share the result
	from derivation
	key  [KeySize]byte
}

type derivation struct {
	password, salt string
	iterations     uint32
}

func (c *Cache) salted(password string, salt []byte, iterations uint32) ([KeySize]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if from := (derivation{password, string(salt), iterations}); from != c.from {
		key, err := salted(password, salt, iterations)
		if err != nil {
			return key, err
		}
		c.from, c.key = from, key
	}
	return c.key, nil
}
