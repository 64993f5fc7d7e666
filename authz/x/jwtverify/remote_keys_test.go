package jwtverify

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

// renewedEveryMinute returns keys that are renewed in the background, and the
// number of their fetches.
func renewedEveryMinute(t *testing.T) (*RemoteKeys, *atomic.Int32) {
	jwks := testissuer.Shared().JWKS(t, "HS256")
	fetches := new(atomic.Int32)
	return NewRemoteKeys(KeySource{
		Fetch: func() (*KeySet, error) {
			fetches.Add(1)
			return ParseJWKS([]byte(jwks))
		},
		RenewAfter:   time.Minute,
		ExpireAfter:  time.Hour,
		InBackground: true,
	}), fetches
}

// TestEarlyFetchesAddNoRenewals matters because a forged key ID causes an early fetch.
func TestEarlyFetchesAddNoRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, fetches := renewedEveryMinute(t)
		for range 5 {
			k.Prefetch()
			time.Sleep(minKeyAgeForRefetch)
		}
		first := k.latest.Load().keys
		time.Sleep(10 * time.Minute)
		if got := fetches.Load(); got != 5+10 {
			t.Errorf("got %d fetches, want 5 early ones and 10 renewals", got)
		}
		if k.latest.Load().keys != first {
			t.Error("an identical JWKS replaced the keys, want them reused")
		}
	})
}

func TestUnusedKeysAreNotRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, fetches := renewedEveryMinute(t)
		k.Prefetch()
		synctest.Wait()
		runtime.GC()
		time.Sleep(time.Hour)
		if got := fetches.Load(); got != 1 {
			t.Errorf("got %d fetches, want 1", got)
		}
	})
}
