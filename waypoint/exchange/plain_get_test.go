package exchange

import (
	"strings"
	"testing"
	"testing/synctest"
)

// TestPlainGet runs a typical GET request, with istiod's default retry policy
// and an access log.
func TestPlainGet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newTestEnv(t)
		e.endpointScript = []string{"200 hello"}
		e.compileRoute(`"route":{"cluster":"c","timeout":"0s","retry_policy":{"retry_on":"`+istiodDefaultRetryOn+
			`","num_retries":2}}`, "")
		if got := e.sendRequests([]string{"GET /"}); !strings.HasPrefix(got, "< 200") {
			t.Errorf("GET / = %q, want 200", got)
		}
	})
}
