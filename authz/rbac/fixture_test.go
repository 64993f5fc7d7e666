package rbac

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestFixtures runs the fixtures in testdata/*.txt. A fixture is prose with
// embedded blocks. A block starts in the first column and continues on indented
// lines:
//
//	rules:           YAML of envoy.config.rbac.v3.RBAC, used for the following requests
//	http filter:     YAML of the HTTP filter, used for the following requests
//	network filter:  YAML of the network filter, used for the following requests
//	request: title   YAML of requestYAML
//	=> ...           expected output for the preceding block
//
// The output for a configuration is its error or its notes. The output for a
// request is the decision, its details and the explanation. Running go test
// -update rewrites the "=>" blocks; review the diff before you commit it.
func TestFixtures(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", regenerateFixtureOutput)
}

// regenerateFixtureOutput evaluates the configurations and requests in a test
// fixture. It returns the fixture's text with the expected results, which start
// with "=>", replaced by the actual results.
func regenerateFixtureOutput(t *testing.T, text string) string {
	t.Helper()
	var out strings.Builder
	var f *Filter
	for _, s := range splitFixtureSections(text) {
		out.WriteString(s.heading + indentLines(s.body, "  "))
		switch {
		case s.isConfig():
			var err error
			if f, err = compileConfigSection(t, s); err != nil {
				fmt.Fprintf(&out, "=> error: %v\n", normalizeSpaces(err.Error()))
				continue
			}
			out.WriteString(formatFilterSettings(f))
		case strings.HasPrefix(s.heading, "request:"):
			if f == nil {
				t.Fatalf("section %s follows a config that failed to compile", s.heading)
			}
			out.WriteString("=> " + indentLines(formatFilterOutcome(t, f, parseRequest(t, s.body)), "   ")[3:])
		}
	}
	return out.String()
}

// A fixtureSection is one line of a test fixture together with the indented
// lines that follow it, such as "rules:" and its YAML. A line of prose has no
// body.
type fixtureSection struct{ heading, body string }

func (s fixtureSection) isConfig() bool {
	return s.heading == "rules:\n" || s.heading == "http filter:\n" || s.heading == "network filter:\n"
}

// splitFixtureSections splits the text of a test fixture into sections, each an
// unindented line with the indented lines below it. It omits the expected
// results, which start with "=>".
func splitFixtureSections(text string) []fixtureSection {
	var all []fixtureSection
	lines := strings.SplitAfter(text, "\n")
	for i := 0; i < len(lines); {
		s := fixtureSection{heading: lines[i]}
		i++
		prose := !s.isConfig() && !strings.HasPrefix(s.heading, "request:") && !strings.HasPrefix(s.heading, "=>")
		for ; !prose && i < len(lines) && strings.HasPrefix(lines[i], "  "); i++ {
			s.body += strings.TrimPrefix(lines[i], "  ")
		}
		if !strings.HasPrefix(s.heading, "=>") {
			all = append(all, s)
		}
	}
	return all
}

// shortTypeURLRegexp matches the type of an Any as fixtures write it, without
// the "type.googleapis.com/" prefix.
var shortTypeURLRegexp = regexp.MustCompile(`"@type": (envoy|xds|google)\.`)

// parseConfigSection returns the RBAC configuration that the fixture section s
// defines, as a protobuf message.
func parseConfigSection(t testing.TB, s fixtureSection) proto.Message {
	t.Helper()
	json, err := yaml.YAMLToJSON([]byte(shortTypeURLRegexp.ReplaceAllString(s.body,
		`"@type": type.googleapis.com/$1.`)))
	testutil.NoError(t, err)
	var m proto.Message
	switch s.heading {
	case "rules:\n":
		m = &rbacv3.RBAC{}
	case "http filter:\n":
		m = &httpv3.RBAC{}
	default:
		m = &networkv3.RBAC{}
	}
	if err := protojson.Unmarshal(json, m); err != nil {
		t.Fatalf("parse error: %v; input:\n%s", err, s.body)
	}
	if n, ok := m.(*networkv3.RBAC); ok && n.StatPrefix == "" { // stat_prefix is required
		n.StatPrefix = "tcp."
	}
	return m
}

func compileConfigSection(t testing.TB, s fixtureSection) (*Filter, error) {
	t.Helper()
	return compileRBACMessage(parseConfigSection(t, s))
}

func compileRBACMessage(m proto.Message) (*Filter, error) {
	switch m := m.(type) {
	case *httpv3.RBAC:
		return FromHTTP(m)
	case *networkv3.RBAC:
		return FromNetwork(m)
	}
	rules := m.(*rbacv3.RBAC)
	set, err := Compile(rules)
	if err != nil {
		return nil, err
	}
	a, err := AuditOf(rules)
	return &Filter{Enforced: set, EnforcedAudit: a}, err
}

// formatFilterSettings describes the notes, audit options and stat settings of
// f in the format of a fixture's expected results, as lines that start with
// "=>".
func formatFilterSettings(f *Filter) string {
	var b strings.Builder
	for _, note := range f.Notes {
		fmt.Fprintf(&b, "=> note: %s\n", note)
	}
	audit := func(name string, a *Audit) {
		if a != nil {
			fmt.Fprintf(&b, "=> %s: on deny %v, on allow %v, on standard output %v\n", name, a.OnDeny,
				a.OnAllow, a.Stdout)
		}
	}
	audit("audit", f.EnforcedAudit)
	audit("shadow audit", f.ShadowAudit)
	if f.PerRuleStats || f.DelayDeny != 0 || f.RulesStatPrefix != "" || f.ShadowRulesStatPrefix != "" ||
		f.StatPrefix != "" {
		fmt.Fprintf(&b, "=> counters %q, of rules %q, of shadow rules %q, per policy %v; a denial is held %v\n",
			f.StatPrefix, f.RulesStatPrefix, f.ShadowRulesStatPrefix, f.PerRuleStats, f.DelayDeny)
	}
	return b.String()
}

// formatFilterOutcome describes the shadow and enforced decisions of f for r,
// and whether they produce an audit record or an access log hint.
func formatFilterOutcome(t *testing.T, f *Filter, r *authz.Request) string {
	t.Helper()
	var b strings.Builder
	if f.Shadow != nil {
		fmt.Fprintf(&b, "shadow: %s", formatDecision(t, f.Shadow, r))
		if d := f.Shadow.Decide(r); f.ShadowAudit.Wants(d) {
			b.WriteString("shadow audit\n")
		}
	}
	if f.Enforced == nil {
		return b.String()
	}
	b.WriteString(formatDecision(t, f.Enforced, r))
	d := f.Enforced.Decide(r)
	if f.EnforcedAudit.Wants(d) {
		b.WriteString("audit\n")
	}
	if hint, ok := f.LogHint(d); ok {
		fmt.Fprintf(&b, "access log hint: %v\n", hint)
	}
	return b.String()
}

// normalizeSpaces replaces the no-break spaces that protobuf error messages
// sometimes contain with ordinary spaces.
func normalizeSpaces(s string) string { return strings.ReplaceAll(s, "\u00a0", " ") }

func formatDecision(t *testing.T, set *authz.PolicySet, r *authz.Request) string {
	t.Helper()
	d, x := set.Decide(r), set.Explain(r)
	if d != x.Decision {
		t.Errorf("Decide() = %+v, want the decision of Explain(), %+v", d, x.Decision)
	}
	s := x.String()
	if d.Details != "" {
		s += d.Details + "\n"
	}
	return s
}

func indentLines(s, by string) string {
	var b strings.Builder
	for line := range strings.Lines(s) {
		b.WriteString(by + line)
	}
	return b.String()
}

// requestYAML is the YAML form of a request in a fixture. It describes an HTTP
// request unless it has no HTTP attributes.
type requestYAML struct {
	Method, Scheme, Authority, Path string
	Headers                         []string // "name: value", in order
	Principal                       string   // filter state io.istio.peer_principal
	FilterState                     map[string]string
	Source, Direct, Remote          string
	Destination                     string
	SNI                             string
	Metadata, RouteMetadata         map[string]map[string]any
	Peer                            *authz.Peer
}

func parseRequest(t testing.TB, text string) *authz.Request {
	t.Helper()
	var y requestYAML
	testutil.NoError(t, yaml.UnmarshalStrict([]byte(text), &y))
	state := testFilterState(y.FilterState)
	if y.Principal != "" {
		state = testFilterState{authz.PeerPrincipal: y.Principal}
	}
	r := &authz.Request{
		HTTP:           y.Method != "" || y.Path != "" || y.Authority != "" || y.Headers != nil,
		Method:         y.Method,
		Scheme:         y.Scheme,
		Authority:      y.Authority,
		Path:           y.Path,
		Headers:        newHeaders(t, y.Headers),
		FilterState:    state,
		Peer:           y.Peer,
		ServerName:     y.SNI,
		SourceIP:       parseOptionalAddr(t, y.Source),
		DirectRemoteIP: parseOptionalAddr(t, y.Direct),
		RemoteIP:       parseOptionalAddr(t, y.Remote),
		Metadata: testMetadata{
			authz.DynamicMetadata: toProtobufStructs(t, y.Metadata),
			authz.RouteMetadata:   toProtobufStructs(t, y.RouteMetadata),
		},
	}
	if y.Destination != "" {
		r.Destination = netip.MustParseAddrPort(y.Destination)
	}
	return r
}

func parseOptionalAddr(t testing.TB, s string) netip.Addr {
	if s == "" {
		return netip.Addr{}
	}
	a, err := netip.ParseAddr(s)
	testutil.NoError(t, err)
	return a
}

func toProtobufStructs(t testing.TB, all map[string]map[string]any) map[string]*structpb.Struct {
	m := map[string]*structpb.Struct{}
	for filter, fields := range all {
		s, err := structpb.NewStruct(fields)
		testutil.NoError(t, err)
		m[filter] = s
	}
	return m
}

type testFilterState map[string]string

func (s testFilterState) FilterState(key string) (string, bool) {
	v, ok := s[key]
	return v, ok
}

type testMetadata [2]map[string]*structpb.Struct

func (m testMetadata) Metadata(source authz.MetadataSource, filter string) *structpb.Struct {
	return m[source][filter]
}

type testHeaders map[string][]string

func newHeaders(t testing.TB, lines []string) testHeaders {
	h := testHeaders{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ": ")
		if !ok {
			t.Fatalf("header %q: want \"name: value\"", line)
		}
		h[name] = append(h[name], value)
	}
	return h
}

func (h testHeaders) Header(name string, i int) (string, bool) {
	if i < len(h[name]) {
		return h[name][i], true
	}
	return "", false
}
