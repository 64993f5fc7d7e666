package fake

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestNewDenyPolicyClosesOpenStream verifies that an open gRPC stream is
// terminated when a policy that denies it is applied.
func TestNewDenyPolicyClosesOpenStream(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{})
	c := m.ClientPod("sleep").HTTPClient("10.96.0.10:80", true)
	c.Timeout = 0 // only the proxy may end the stream, which it first drains for 45 seconds
	body, client := io.Pipe()
	defer func() { _ = client.Close() }()
	ended := make(chan string, 1)
	go func() {
		q, err := http.NewRequest(http.MethodPost, "http://echo/stream", body)
		if err != nil {
			ended <- err.Error()
			return
		}
		q.Header.Set("Content-Type", "application/grpc")
		q.Header.Set("Remember", "stream")
		a, err := c.Do(q)
		if err != nil {
			ended <- "reset"
			return
		}
		_ = a.Body.Close()
		ended <- a.Header.Get("Grpc-Status")
	}()
	testutil.Eventually(t, "the stream to reach its pod", func() error {
		for range 2 { // the stream may be on either pod
			q, err := http.NewRequest(http.MethodGet, "http://echo/", nil)
			testutil.NoError(t, err)
			q.Header.Set("Recall", "stream")
			a, err := c.Do(q)
			testutil.NoError(t, err)
			testutil.NoError(t, a.Body.Close())
			if a.Header.Get("X-Seen") == "1" {
				return nil
			}
		}
		return errors.New("the pod has not received the request")
	})
	m.Istiod.Apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-streams}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: DENY
  rules: [{to: [{operation: {paths: [/stream]}}]}]
`)
	select {
	case how := <-ended:
		if how != "7" && how != "reset" {
			t.Errorf("the stream ended with %q, want gRPC status 7 or a reset", how)
		}
	case <-time.After(2 * time.Minute):
		t.Error("the stream is still open after two minutes, want it closed")
	}
	testutil.Eventually(t, "the denial to be counted", func() error {
		if n := denialsOf(m, "default/no-streams"); n != 1 {
			return fmt.Errorf("got %d denials, want 1", n)
		}
		return nil
	})
}
