//go:build !skiplong

package sqs

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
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

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
)

func TestGuessesAreBoundedAndValidClientsPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(Server)
		key := &accessKey{keyLine: keyLine{id: "app", secret: "right"}}
		from := func(host byte) *peer {
			return &peer{addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), 1)}
		}
		try := func(p *peer, secret string) error {
			r := httptest.NewRequest("POST", "http://localhost/", nil)
			assert.NoError(t, v4.NewSigner().SignHTTP(t.Context(), aws.Credentials{AccessKeyID: key.id, SecretAccessKey: secret}, r,
				fmt.Sprintf("%x", sha256.Sum256(nil)), "sqs", "us-east-1", time.Now()))
			return (&exchange{Server: s, r: r, peer: p, key: key, signature: signatureOf(r)}).authenticate(nil)
		}
		working := from(1)
		assert.NoError(t, try(working, "right"))
		var guessers sync.WaitGroup
		var answered atomic.Int32
		for i := range byte(200) {
			guessers.Go(func() {
				assert.Error(t, try(from(1+i%2), "wrong"))
				answered.Add(1)
			})
		}
		time.Sleep(guard.ReplyDelay + guard.LoginPenalty/2)
		assert.NoError(t, try(working, "right"))
		assert.NoError(t, try(from(3), "right"))
		assert.EqualValues(t, 2*(auth.FailuresAtOnce+guard.LoginSlots), answered.Load(), "a working connection and another host do not wait")
		assert.NoError(t, try(from(1), "right"))
		guessers.Wait()
		assert.Error(t, try(working, "wrong"))
		assert.Nil(t, working.proven)
	})
}

func TestUnverifiedBodiesLeaveMemoryForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{budget: httplimit.Budget{Limit: 1 << 20}}
		key := &accessKey{keyLine: keyLine{id: "app", secret: "right"}}
		send := func(host byte, proven *accessKey, size int, body io.Reader) error {
			r := httptest.NewRequest("POST", "http://localhost/", io.MultiReader(body, bytes.NewReader(make([]byte, size))))
			r.ContentLength = int64(size)
			assert.NoError(t, v4.NewSigner().SignHTTP(t.Context(), aws.Credentials{AccessKeyID: key.id, SecretAccessKey: key.secret}, r,
				fmt.Sprintf("%x", sha256.Sum256(make([]byte, size))), "sqs", "us-east-1", time.Now()))
			x := &exchange{Server: s, r: r, key: key, signature: signatureOf(r), quota: httplimit.Quota{Budget: &s.budget, R: r},
				peer: &peer{addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), 1), proven: proven}}
			defer x.quota.End()
			_, err := x.readVerified()
			return err
		}
		stalled, end := io.Pipe()
		for range 100 {
			go func() { assert.Error(t, send(1, nil, 30_000, stalled)) }()
			synctest.Wait()
		}
		assert.NoError(t, send(2, nil, 30_000, http.NoBody), "another host")
		assert.NoError(t, send(1, key, 30_000, http.NoBody), "a working connection")
		assert.NoError(t, send(1, nil, 1000, http.NoBody), "a small request")
		assert.NoError(t, end.CloseWithError(io.ErrUnexpectedEOF))
		synctest.Wait()
		s.budget.Limit = 1000
		assert.NoError(t, send(1, nil, 30_000, http.NoBody), "a request that is alone")
	})
}
