package route

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sort"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	corsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/host/previous_hosts/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"sigs.k8s.io/yaml"
)

// TestFixtures runs testdata/*.txt. The section "config" is a route configuration
// in YAML, and "notes" or "error" holds the expected result of Compile. A
// "request" is followed by its expected outcome in "want". In the input, lines
// that start with "#" are comments.
//
// A request is "METHOD scheme://authority/path", followed by headers and
// directives:
//
//	@metadata NAMESPACE JSON  set dynamic metadata
//	@random N                 set the random number for fractions and weights
//	@cert                     the client presented a certificate
//	@filter NAME              show the filter's per-route configuration
//	@response STATUS          show this response, whose headers follow, as the client receives it
func TestFixtures(t *testing.T) {
	golden.RunArchives(t, "testdata/*.txt", runFixture)
}

func runFixture(t *testing.T, in golden.Archive) golden.Archive {
	var cfg *Config
	var notes []string
	var fail error
	var request string
	for i, s := range in.Sections {
		var got string
		switch s.Name {
		case "config":
			testutil.NoError(t, fail)
			cfg, notes, fail = compileYAML(t, s.Text)
			continue
		case "request":
			if fail != nil || cfg == nil {
				t.Fatalf("line %d: no configuration for the request: %v", s.Line, fail)
			}
			request = s.Text
			continue
		case "error":
			got = fmt.Sprint(fail)
			fail = nil
		case "notes":
			got = strings.Join(notes, "\n")
		case "want":
			got = simulateRequest(t, cfg, request)
		default:
			t.Fatalf("line %d: unknown section %q", s.Line, s.Name)
		}
		if got != strings.Trim(s.Text, "\n") {
			in.Sections[i].Text = got + "\n\n"
		}
	}
	testutil.NoError(t, fail)
	return in
}

func parseYAML(t testing.TB, text string) *routev3.RouteConfiguration {
	j, err := yaml.YAMLToJSON([]byte(text))
	testutil.NoError(t, err)
	rc := &routev3.RouteConfiguration{}
	if err := protojson.Unmarshal(j, rc); err != nil {
		t.Fatalf("parsing the routes: %v\n%s", err, text)
	}
	return rc
}

// testOptions returns Options for a chain whose only filter is cors.
func testOptions() Options {
	return Options{CompilePerRoute: func(_, _ string, config *anypb.Any) (any, error) {
		var cors corsv3.CorsPolicy
		if !config.MessageIs(&cors) {
			return nil, nil
		}
		if err := config.UnmarshalTo(&cors); err != nil {
			return nil, err
		}
		if cors.GetAllowMethods() == "NONE" {
			return nil, errors.New(`allow_methods: "NONE" is no method`)
		}
		return "cors for " + cors.GetAllowMethods(), nil
	}}
}

func compileYAML(t testing.TB, text string) (*Config, []string, error) {
	cfg, notes, err := Compile(parseYAML(t, text), testOptions())
	return cfg, notes, err
}

// simulateRequest routes the request that text describes through
// cfg, and returns a text description of the outcome.
func simulateRequest(t testing.TB, cfg *Config, text string) string {
	var req, resp message.Head
	r := &Request{Head: &req, Random: 1 << 32}
	metadata := map[string]*structpb.Value{}
	r.Metadata = func(namespace string, path ...string) *structpb.Value {
		v := metadata[namespace]
		for _, k := range path {
			v = v.GetStructValue().GetFields()[k]
		}
		return v
	}
	filterName, random := "", uint64(0)
	head := &req
	for line := range strings.SplitSeq(text, "\n") {
		word, rest, _ := strings.Cut(line, " ")
		switch {
		case line == "", line[0] == '#':
		case req.Method == "":
			req.Method = word
			if word == "CONNECT" {
				req.Authority = rest
				break
			}
			req.Scheme, rest, _ = strings.Cut(rest, "://")
			slash := strings.IndexByte(rest, '/')
			req.Authority = rest[:slash]
			req.Path = rest[slash:]
		case word == "@metadata":
			namespace, text, _ := strings.Cut(rest, " ")
			var v structpb.Value
			testutil.NoError(t, protojson.Unmarshal([]byte(text), &v))
			metadata[namespace] = &v
		case word == "@random":
			n, err := strconv.ParseUint(rest, 10, 64)
			testutil.NoError(t, err)
			// Zero would generate a new number. Every denominator divides a
			// million, so the offset is harmless.
			r.Random = n + 1_000_000
			random = n
		case word == "@cert":
			r.HasClientCert = true
		case word == "@filter":
			filterName = rest
		case word == "@response":
			head = &resp
			resp.Status, _ = strconv.Atoi(rest)
		default:
			k, v, ok := strings.Cut(line, ": ")
			if !ok {
				t.Fatalf("fixture line %q is not a header field", line)
			}
			head.Fields.Append(k, unquote(v))
		}
	}
	route := cfg.Match(r)
	if route == nil {
		return "404"
	}
	out := []string{"route " + route.Name}
	rec := &telemetry.Record{RequestHeaders: &req, RouteName: route.Name, ResponseCodeDetails: "via_upstream"}
	var choice *WeightedCluster
	switch {
	case route.ConfigErr != nil:
		return out[0] + "\nrefused: " + strings.ReplaceAll(route.ConfigErr.Error(), "\n", "\nrefused: ")
	case route.Redirect != nil:
		out = append(out, fmt.Sprintf("%d %s", route.Redirect.Status, route.Redirect.Location(&req)))
	case route.Direct != nil:
		out = append(out, strings.TrimSpace(fmt.Sprintf("%d %q %s", route.Direct.Status, route.Direct.Body,
			route.Direct.Location(&req))))
	default:
		if len(route.Forward.Clusters) > 0 {
			choice = route.Forward.PickCluster(random)
			out = append(out, "to "+choice.Name)
		} else {
			name, _ := req.Get(route.Forward.ClusterHeader)
			out = append(out, "to "+name+" by "+route.Forward.ClusterHeader)
		}
		route.ApplyRequest(&req, choice, rec)
		out = append(out, req.Method+" "+req.Scheme+"://"+req.Authority+req.Path)
		out = append(out, formatHeaders(&req)...)
	}
	if filterName != "" {
		out = append(out, fmt.Sprintf("filter %v", route.FilterConfig(filterName, choice)))
	}
	if head == &resp {
		route.ApplyResponse(&resp, choice, rec)
		out = append(out, fmt.Sprintf("response %d", resp.Status))
		out = append(out, formatHeaders(&resp)...)
	}
	return strings.Join(out, "\n")
}

// unquote returns v without its Go string quotes, if it has any. Fixtures use
// quotes for invisible characters.
func unquote(v string) string {
	if u, err := strconv.Unquote(v); err == nil && strings.HasPrefix(v, `"`) {
		return u
	}
	return v
}

func formatHeaders(h *message.Head) (out []string) {
	for _, f := range h.Fields.All() {
		v := f.Value
		if strings.TrimSpace(v) != v || strings.ContainsAny(v, "\r\n") || v == "" {
			v = strconv.Quote(v)
		}
		out = append(out, f.Name+": "+v)
	}
	return out
}

// TestRecordedIstiodRoutesServeRequests compiles route configurations captured
// from a real istiod, and routes a request through each.
func TestRecordedIstiodRoutesServeRequests(t *testing.T) {
	data, err := os.ReadFile("testdata/istiod.json")
	testutil.NoError(t, err)
	var all []json.RawMessage
	testutil.NoError(t, json.Unmarshal(data, &all))
	var names []string
	for _, one := range all {
		rc := &routev3.RouteConfiguration{}
		testutil.NoError(t, protojson.Unmarshal(one, rc))
		cfg, notes, err := Compile(rc, Options{})
		if err != nil || len(notes) > 0 {
			t.Errorf("compiling %s: error = %v, warnings = %q, want neither", rc.GetName(), err, notes)
			continue
		}
		for _, v := range cfg.VirtualHosts {
			for _, r := range v.Routes {
				if r.ConfigErr != nil || r.Forward == nil {
					t.Errorf("%s: route %q has ConfigErr %v, want a forwarding route",
						rc.GetName(), r.Name, r.ConfigErr)
				}
				names = append(names, r.Name)
			}
		}
		r := &Request{Head: &message.Head{Method: "GET", Scheme: "http", Authority: "helloworld:5000", Path: "/hello"}}
		if cfg.VirtualHosts[0].Routes[0].Match.Kind == PathConnect {
			r.Head = &message.Head{Method: "CONNECT", Authority: "10.96.0.10:5000"}
		}
		if got := cfg.Match(r); got == nil || (got.Forward.Timeout == defaultTimeout && got.Match.Kind != PathConnect) {
			t.Errorf("%s: Match() = %+v, want a route that is for CONNECT or overrides the default timeout",
				rc.GetName(), got)
		}
	}
	sort.Strings(names)
	if len(names) < 5 {
		t.Errorf("route names = %q, want at least five", names)
	}
}
