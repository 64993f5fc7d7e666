package authzcmd

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestReplayFailsForTruncatedLog(t *testing.T) {
	compress := func(text string) string {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		testutil.Must(w.Write([]byte(text)))
		testutil.NoError(t, w.Close())
		return b.String()
	}
	line := cartLogLine("/cart/1")
	array := "[\n" + line + "," + line + "]\n"
	table := "method,path,response_code,upstream_cluster\n"
	for i := range 3 {
		table += fmt.Sprintf("GET,/cart/%d,200,inbound-vip|80|http|cart.shop.svc.cluster.local\n", i)
	}

	policy := tempFile(t, "p.yaml", policyYAML("read", cartTargetRef+", rules: [{to: [{operation: {methods: [GET]}}]}]"))
	for name, c := range map[string]struct {
		log     string
		cutOff  int // the number of bytes that the truncated copy lacks
		message string
	}{
		"line":                       {line + line, len(line) / 2, "could not parse"},
		"array":                      {array, len("]\n"), "is truncated"},
		"short array":                {"[" + strings.TrimSpace(line) + "," + strings.TrimSpace(line) + "]", len(line) / 2, "is truncated"},
		"array without a first line": {"[" + line + "," + line + "]", len("]"), "is truncated"},
		"gzip":                       {compress(line + line), 4, "is truncated"},
		"gzip array":                 {compress(array), 4, "is truncated"},
		"gzip table":                 {compress(table), 4, "is truncated"},
	} {
		t.Run(name, func(t *testing.T) {
			expectAuthzOutput(t, exitOK, "0 denied", "replay", "-f", policy, tempFile(t, "log", c.log))
			truncated := tempFile(t, "log", c.log[:len(c.log)-c.cutOff])
			expectAuthzOutput(t, exitDenied, "0 denied", "replay", "-f", policy, truncated)
			expectAuthzOutput(t, exitDenied, "0 denied", "replay", "-f", policy, "--before", policy, truncated)
			if warnings := runForStderr("replay", "-f", policy, truncated); !strings.Contains(warnings, c.message) {
				t.Errorf("the warnings lack %q:\n%s", c.message, warnings)
			}
		})
	}
}
