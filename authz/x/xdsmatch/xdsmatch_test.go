package xdsmatch

import (
	"errors"
	"testing"

	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestString(t *testing.T) {
	for _, c := range []struct {
		matcher, value string
		want           bool
	}{
		{`{"exact": "a"}`, "A", false},
		{`{"exact": "a", "ignoreCase": true}`, "A", true},
		{`{"exact": "é", "ignoreCase": true}`, "É", false}, // Envoy folds only ASCII
		{`{"prefix": "a"}`, "ab", true},
		{`{"suffix": "a"}`, "ab", false},
		{`{"contains": "b"}`, "abc", true},
		{`{"safeRegex": {"regex": "a"}}`, "ab", false},
		{`{"safeRegex": {"regex": "a"}, "ignoreCase": true}`, "A", false},
		{`{"safeRegex": {"regex": "caf."}}`, "café", false}, // Envoy matches bytes
	} {
		m := testutil.FromJSON(t, &matcherv3.StringMatcher{}, c.matcher)
		if p, err := String(m); err != nil || p.Match(c.value) != c.want {
			t.Errorf("String(%s) matches %q: %v, %v; want %v", c.matcher, c.value, !c.want, err, c.want)
		}
	}
	if _, err := String(nil); !errors.Is(err, ErrUnsupported) {
		t.Errorf("String(nil) returned %v, want ErrUnsupported", err)
	}
}
