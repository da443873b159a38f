package sqs

import (
	"crypto/sha256"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/stretchr/testify/assert"
)

func TestGuessesAreBoundedAndValidClientsPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{checks: lines{byName: map[lineName]*line{}}}
		key := &accessKey{keyLine: keyLine{id: "app", secret: "right"}}
		from := func(host byte) *peer {
			return &peer{addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), 1)}
		}
		try := func(p *peer, secret string) error {
			r := httptest.NewRequest("POST", "http://localhost/", nil)
			assert.NoError(t, v4.NewSigner().SignHTTP(t.Context(), aws.Credentials{AccessKeyID: key.id, SecretAccessKey: secret}, r,
				fmt.Sprintf("%x", sha256.Sum256(nil)), "sqs", "us-east-1", time.Now()))
			return (&exchange{Server: s, r: r, peer: p, key: key, signature: parseSignature(r.Header.Get("Authorization"))}).authenticate(nil)
		}
		working := from(1)
		assert.NoError(t, try(working, "right"))
		var guessers sync.WaitGroup
		var answered atomic.Int32
		for i := range byte(100) {
			guessers.Go(func() {
				assert.Error(t, try(from(1+i%2), "wrong"))
				answered.Add(1)
			})
		}
		time.Sleep(10*guessPause + guessPause/2)
		assert.NoError(t, try(working, "right"))
		assert.EqualValues(t, 10, answered.Load(), "guesses take turns, and a working connection does not wait")
		assert.NoError(t, try(from(3), "right"))
		assert.LessOrEqual(t, answered.Load(), int32(12), "another host waits for one guess of each host")
		assert.NoError(t, try(from(1), "right"))
		guessers.Wait()
		assert.Error(t, try(working, "wrong"))
		assert.Nil(t, working.proven)
		assert.Empty(t, s.checks.byName)
	})
}
