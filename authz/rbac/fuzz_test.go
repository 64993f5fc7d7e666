package rbac

import (
	"path/filepath"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// FuzzCompile fuzzes serialized RBAC rules and filter configurations together
// with a request. For every configuration that compiles, it verifies that
// Decide and Explain agree. It also verifies that denials, and only denials,
// have response code details, and that these contain no white space.
func FuzzCompile(f *testing.F) {
	files, err := filepath.Glob("testdata/*.txt")
	testutil.NoError(f, err)
	for _, file := range files {
		for _, s := range splitFixtureSections(testutil.ReadFile(f, file)) {
			if !s.isConfig() {
				continue
			}
			m := parseConfigSection(f, s)
			wire, err := proto.Marshal(m)
			testutil.NoError(f, err)
			f.Add(fuzzMessageKinds[m.ProtoReflect().Descriptor().FullName()], wire, "GET", "/admin?x", "admin",
				"spiffe://cluster.local/ns/shop/sa/web")
		}
	}
	f.Fuzz(func(t *testing.T, kind uint8, wire []byte, method, path, header, principal string) {
		m := []proto.Message{&rbacv3.RBAC{}, &httpv3.RBAC{}, &networkv3.RBAC{}}[kind%3]
		if proto.Unmarshal(wire, m) != nil {
			return
		}
		filter, err := compileRBACMessage(m)
		if (filter == nil) != (err != nil) {
			t.Fatalf("compileRBACMessage() = %v, %v, want either a filter or an error", filter, err)
		}
		if err != nil {
			return
		}
		if rules, ok := m.(*rbacv3.RBAC); ok && filter.Enforced.Len() != len(rules.GetPolicies()) {
			t.Fatalf("compiled %d policies, want %d", filter.Enforced.Len(), len(rules.GetPolicies()))
		}
		r := &authz.Request{
			HTTP:        true,
			Method:      method,
			Path:        path,
			Authority:   "h",
			Headers:     testHeaders{"x-role": strings.SplitN(header, "|", 3)},
			FilterState: testFilterState{authz.PeerPrincipal: principal},
		}
		for _, set := range []*authz.PolicySet{filter.Enforced, filter.Shadow} {
			d, x := set.Decide(r), set.Explain(r)
			if d != x.Decision {
				t.Fatalf("Decide() = %+v, want the decision of Explain(), %+v", d, x.Decision)
			}
			if d.Allowed != (d.Details == "") || strings.ContainsAny(d.Details, " \t\r\n\v\f") {
				t.Fatalf("Details = %q in %+v, want it set only for a denial, without whitespace", d.Details, d)
			}
		}
	})
}

// fuzzMessageKinds assigns a number to each of the three Envoy RBAC protobuf
// types. FuzzCompile receives this number in its argument kind, to select the
// type of the fuzzed message.
var fuzzMessageKinds = map[protoreflect.FullName]uint8{
	"envoy.config.rbac.v3.RBAC": 0, "envoy.extensions.filters.http.rbac.v3.RBAC": 1,
	"envoy.extensions.filters.network.rbac.v3.RBAC": 2,
}
