package observe

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

func TestParseSelector(t *testing.T) {
	for text, want := range map[string]string{
		`cluster=prod`:                 `cluster="prod", `,
		`{cluster="a,b", env=~'x|y'}`:  `cluster="a,b", env=~"x|y", `,
		`cluster = eu west , env!=dev`: `cluster="eu west", env!="dev", `,
		`cluster=a} or up{`:            `cluster="a} or up{", `,
		`cluster="\q"`:                 "",
		`cluster`:                      "",
		`cluster="a" or up`:            "",
		``:                             "",
	} {
		if got, err := ParseSelector([]string{text}); got != want || (err != nil) != (want == "") {
			t.Errorf("ParseSelector(%q) = %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestQueries(t *testing.T) {
	outputs := golden.NewCases(t, "")
	for name, namespaces := range map[string][]string{"all namespaces": nil, "two namespaces": {"shop", "web"}} {
		h := &CallHistory{stepDuration: time.Minute}
		h.Namespaces = namespaces
		var text strings.Builder
		for _, q := range h.queries(`cluster="a", `) {
			text.WriteString(strings.NewReplacer(callLabels, "CALL_LABELS", podLabels, "POD_LABELS").Replace(q.expr) + "\n")
		}
		outputs.Add(name, text.String())
	}
}

func TestQueryIsRetriedWithHeaders(t *testing.T) {
	var attempts atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("X-Scope-Orgid") != "a":
			w.WriteHeader(http.StatusUnauthorized)
		case attempts.Add(1) == 1:
			w.WriteHeader(http.StatusTooManyRequests)
		case attempts.Load() == 2:
			w.WriteHeader(http.StatusInternalServerError)
		default:
			fmt.Fprint(w, `{"status":"success","data":{"resultType":"matrix","result":[]}}`)
		}
	}))
	defer server.Close()
	p := &Prometheus{
		URL:    testutil.Must(url.Parse(server.URL)),
		Header: http.Header{"X-Scope-Orgid": {"a"}},
		Client: server.Client(),
	}
	_, _, err := p.queryRange(t.Context(), "up", time.Now(), time.Now(), time.Minute)
	if err != nil || attempts.Load() != 3 {
		t.Errorf("the query returned %v after %d attempts, want success after 3", err, attempts.Load())
	}
}
