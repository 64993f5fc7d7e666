package route

import (
	"testing"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPrefixRewriteDescribesWhatIsForwarded(t *testing.T) {
	for _, c := range []struct{ match, rewrite, path, prefix, replacement string }{
		{`"prefix": "/app"`, "/", "/appadmin?a=b", "/app", "/"},
		{`"prefix": "/app", "case_sensitive": false`, "/v2/", "/APPadmin", "/APP", "/v2/"},
		{`"prefix": "/app"`, " ", "/appadmin", "/app", "/"},
		{`"prefix": "/app"`, " ", "/app/admin", "/app", ""},
		{`"prefix": "/app"`, "/", "/changed-by-a-filter", "", ""},
		{`"prefix": "/app"`, "", "/appadmin", "", ""},
	} {
		var config routev3.Route
		text := `{"match": {` + c.match + `}, "route": {"cluster": "c", "prefix_rewrite": "` + c.rewrite + `"}}`
		testutil.NoError(t, protojson.Unmarshal([]byte(text), &config))
		r := testutil.Must(newCompiler(Options{}).compileRoute(&config, "", nil, nil))
		want := authz.PrefixRewrite{Prefix: c.prefix, Replacement: c.replacement}
		if got := r.PrefixRewrite(c.path); got != want {
			t.Errorf("%s: PrefixRewrite(%q) = %+v, want %+v", text, c.path, got, want)
		}
	}
}
