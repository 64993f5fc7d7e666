package route

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"testing"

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

// TestFixtures runs testdata/*.txt. Lines that start with "#" are comments. "==
// config" starts a route configuration in YAML, and "== notes" or "== error"
// holds the expected result of Compile. "== request" starts a request, and "==
// want" holds its expected outcome.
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
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no fixtures, want at least one (Glob error: %v)", err)
	}
	for _, name := range files {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txt"), func(t *testing.T) { runFixture(t, name) })
	}
}

type fixtureSection struct {
	comment, kind string
	lines         []string
}

func (s fixtureSection) body() string { return strings.Trim(strings.Join(s.lines, "\n"), "\n") }

func parseGoldenFileIntoSections(t testing.TB, name string) []fixtureSection {
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	blocks := []fixtureSection{{}}
	prose := ""
	for s := bufio.NewScanner(f); s.Scan(); {
		line := s.Text()
		switch {
		case strings.HasPrefix(line, "#"):
			prose += line + "\n"
		case strings.HasPrefix(line, "== "):
			blocks = append(blocks, fixtureSection{comment: prose, kind: strings.TrimPrefix(line, "== ")})
			prose = ""
		default:
			last := &blocks[len(blocks)-1]
			last.lines = append(last.lines, line)
		}
	}
	return blocks[1:]
}

func runFixture(t *testing.T, name string) {
	var cfg *Config
	var notes []string
	var fail error
	var request fixtureSection
	var out strings.Builder
	for _, s := range parseGoldenFileIntoSections(t, name) {
		got := s.body()
		switch s.kind {
		case "config":
			if fail != nil {
				t.Errorf("%s: unexpected compile error: %v", name, fail)
			}
			cfg, notes, fail = compileYAML(t, got)
		case "error":
			got = fmt.Sprint(fail)
			fail = nil
		case "notes":
			got = strings.Join(notes, "\n")
		case "request":
			if fail != nil || cfg == nil {
				t.Fatalf("%s: no configuration for the request: %v", name, fail)
			}
			request = s
		case "want":
			got = simulateRequest(t, cfg, request)
		default:
			t.Fatalf("%s: unknown block %q", name, s.kind)
		}
		if !golden.Updating() && got != s.body() {
			t.Errorf("%s\n%s%s\n-- want\n%s\n-- got\n%s", name, request.comment, request.body(), s.body(), got)
		}
		fmt.Fprintf(&out, "%s== %s\n%s\n\n", s.comment, s.kind, got)
	}
	if fail != nil {
		t.Errorf("%s: unexpected compile error: %v", name, fail)
	}
	if golden.Updating() {
		if err := os.WriteFile(name, []byte(strings.TrimSuffix(out.String(), "\n")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func parseYAML(t testing.TB, text string) *routev3.RouteConfiguration {
	j, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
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

// simulateRequest routes the request that the test case s describes through
// cfg, and returns a text description of the outcome.
func simulateRequest(t testing.TB, cfg *Config, s fixtureSection) string {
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
	for i, line := range s.lines {
		word, rest, _ := strings.Cut(line, " ")
		switch {
		case line == "":
		case i == 0:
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
			if err := protojson.Unmarshal([]byte(text), &v); err != nil {
				t.Fatal(err)
			}
			metadata[namespace] = &v
		case word == "@random":
			n, err := strconv.ParseUint(rest, 10, 64)
			if err != nil {
				t.Fatal(err)
			}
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
	if err != nil {
		t.Fatal(err)
	}
	var all []json.RawMessage
	if err := json.Unmarshal(data, &all); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, one := range all {
		rc := &routev3.RouteConfiguration{}
		if err := protojson.Unmarshal(one, rc); err != nil {
			t.Fatal(err)
		}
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
