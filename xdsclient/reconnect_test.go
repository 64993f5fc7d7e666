package xdsclient

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

// A reconnectTestStep describes one connection attempt and the wait after it.
type reconnectTestStep struct {
	// code rejects the stream. With OK, the server sends one response and then
	// closes the stream.
	code            codes.Code
	attemptDuration time.Duration
	// maxWait is the longest wait that may follow. The shortest is half of it.
	maxWait time.Duration
}

// TestReconnectBackoff verifies how long Run waits after each attempt, with the
// default Backoff.
func TestReconnectBackoff(t *testing.T) {
	const s, ok, down, denied = time.Second, codes.OK, codes.Unavailable, codes.Unauthenticated
	for name, attempts := range map[string][]reconnectTestStep{
		"rejected streams back off up to Max": {
			{denied, 0, s / 2}, {denied, 0, s}, {denied, 0, 2 * s}, {denied, 0, 4 * s}, {denied, 0, 8 * s},
			{denied, 0, 16 * s}, {denied, 0, 30 * s}, {denied, 0, 30 * s},
		},
		"Waiting applies only until the first response": {
			{down, 0, s / 2}, {down, 0, s}, {down, 0, 2 * s}, {down, 0, 2 * s}, {down, 0, 2 * s},
			{ok, 0, 16 * s}, {down, 0, 30 * s},
		},
		"only a long stream resets the count": {
			{ok, 0, s / 2}, {ok, 0, s}, {ok, 0, 2 * s}, {ok, 29 * s, 4 * s}, {ok, 30 * s, s / 2}, {down, 0, s},
		},
		"a long attempt without a response does not reset the count": {
			{denied, 0, s / 2}, {denied, 0, s}, {denied, time.Minute, 2 * s},
		},
	} {
		t.Run(name, func(t *testing.T) {
			target := startScriptedADSServer(t, attempts)
			synctest.Test(t, func(t *testing.T) {
				for i, wait := range measureReconnectDelays(t, target, attempts) {
					if limit := attempts[i].maxWait; wait < limit/2 || wait > limit {
						t.Errorf("waited %v after attempt %d, want between %v and %v", wait, i, limit/2, limit)
					}
				}
			})
		})
	}
}

// startScriptedADSServer starts a plaintext ADS server and returns its address.
// The server handles each successive stream as the next reconnectTestStep
// specifies. It must run outside the synctest bubble, where a goroutine blocked
// in Accept would stop the clock.
func startScriptedADSServer(t *testing.T, attempts []reconnectTestStep) string {
	var streams atomic.Int32
	return adstest.ServeScript(t, func(s adstest.Stream) error {
		if code := attempts[int(streams.Add(1)-1)%len(attempts)].code; code != codes.OK {
			return status.Error(code, "rejected by the script")
		}
		return s.Send(&discoveryv3.DeltaDiscoveryResponse{TypeUrl: TypeListener, Nonce: "1"})
	})
}

// measureReconnectDelays runs an xDS client against the server at target, and
// returns the client's backoff delay after each connection attempt. The
// argument attempts specifies how each attempt goes. The delays are measured
// from the end of one attempt to the end of the next. That is exact because the
// simulated clock does not advance while a socket is open.
func measureReconnectDelays(t *testing.T, target string, attempts []reconnectTestStep) (waits []time.Duration) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var c *Client
	var ended int
	var lastEnd time.Time
	changed := func() {
		if s := c.Status(); s.Cancelled+s.Broken == uint64(ended) {
			return // the stream is still open
		}
		if ended > 0 {
			waits = append(waits, time.Since(lastEnd))
		}
		if ended == len(attempts) {
			cancel()
			return
		}
		// Run counts the time in this callback as part of the attempt.
		time.Sleep(attempts[ended].attemptDuration)
		ended++
		lastEnd = time.Now()
	}
	c, err := New(Config{
		Target:    target,
		Plaintext: true,
		Node:      &corev3.Node{Id: "waypoint"},
		Wildcard:  []string{TypeListener},
		Logger:    slog.New(slog.DiscardHandler),
		Changed:   changed,
	}, &recordingHandler{})
	testutil.NoError(t, err)
	if err := c.Run(ctx); !errors.Is(err, context.Canceled) || len(waits) != len(attempts) {
		t.Fatalf("Run returned %v after %d waits, want context.Canceled after %d", err, len(waits), len(attempts))
	}
	return waits
}
