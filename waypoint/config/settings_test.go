package config

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

var (
	// typePattern matches the short form <NAME> of an "@type" field.
	typePattern = regexp.MustCompile(`<([\w.]+)>`)
	// abbreviationPattern matches @NAME(ARGUMENT), with one level of inner parentheses.
	abbreviationPattern = regexp.MustCompile(`@[\w-]+\((?:[^()]|\([^()]*\))*\)`)
	commentPattern      = regexp.MustCompile(`(?m)^(#.*)?\n`)
	pushPattern         = regexp.MustCompile(`; (then: |after: )`)
	comparisonPattern   = regexp.MustCompile(`^([^ :]+) (=|!=|~) (.*)`)
)

// constantsByName holds the values that a case may name.
var constantsByName = map[string]any{
	"RoundRobin":      compiled.RoundRobin,
	"LeastRequest":    compiled.LeastRequest,
	"Random":          compiled.Random,
	"RingHash":        compiled.RingHash,
	"Maglev":          compiled.Maglev,
	"ClusterProvided": compiled.ClusterProvided,
	"UpstreamHTTP2":   compiled.UpstreamHTTP2,
	"Healthy":         compiled.Healthy,
	"Unhealthy":       compiled.Unhealthy,
	"Draining":        compiled.Draining,
	"Degraded":        compiled.Degraded,
}

// TestSettings compiles one setting at a time. Each file in testdata/settings has a
// section "resources", in which $ stands for the setting, and a section "cases". A
// case is a setting, followed by indented lines with its effects according to
// Envoy's reference or the manual:
//
//	PATH = VALUE    a field below the one that the section "root" selects, or of
//	                [pushResult] if PATH starts with a slash. The other operators are
//	                != and ~ (contains). "previous" is the value before this push
//	fails: TEXT     a part fails closed, for a reason that contains TEXT
//	held: TEXT      a part serves its last valid version
//	rejected: TEXT  the Validator rejects a resource
//	note: TEXT      the report has such a note
//	invalid: TEXT   the report has such a note, and istiod gets a NACK
//	then: SETTING   another push, to which the following effects apply
//	after: TIME     the same push again, after that time
//
// A push may have only the kinds of problems that it lists. Semicolons separate
// effects, four spaces continue a line, and # starts a comment. The section
// "options" can enable "validation" and "warming".
func TestSettings(t *testing.T) {
	t.Parallel()
	expand := loadAbbreviations(t)
	for _, file := range testutil.Glob(t, "testdata/settings/*.txt") {
		in := golden.Read(t, file)
		in.Add("expanded", expand(in.Text("resources")))
		cases := commentPattern.ReplaceAllString(in.Text("cases"), "")
		cases = strings.NewReplacer("\n    ", " ", "\n  ", "; ").Replace(cases)
		t.Run(filepath.Base(file), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for c := range strings.Lines(cases) {
					runSettingsCase(t, in, strings.TrimSpace(c), expand)
				}
			})
		})
	}
}

func runSettingsCase(t *testing.T, in golden.Archive, c string, expand func(string) string) {
	proxies := []*settingsProxy{newSettingsProxy(t, in, false)}
	if proxies[0].validator != nil {
		proxies = append(proxies, newSettingsProxy(t, in, true))
	}
	var res Resources
	for push := range strings.SplitSeq(pushPattern.ReplaceAllString(c, "\n$1"), "\n") {
		lines := strings.Split(strings.TrimPrefix(push, "then: "), "; ")
		setting, effects := lines[0], lines[1:]
		if wait, ok := strings.CutPrefix(setting, "after: "); ok {
			time.Sleep(testutil.Must(time.ParseDuration(wait)))
		} else {
			res = Resources{}
			text := strings.Replace(in.Text("expanded"), "$", expand(setting), 1)
			if err := addYAMLResources(&res, strings.ReplaceAll(text, "[, ", "[")); err != nil {
				t.Errorf("%s: %v", setting, err)
				return
			}
		}
		for _, p := range proxies {
			if err := errors.Join(p.push(res), p.checkEffects(effects)); err != nil {
				t.Errorf("%s (large: %v):\n%v", setting, p.isLarge, err)
			}
		}
	}
}

// loadAbbreviations returns a function that expands the short forms in a setting.
func loadAbbreviations(t *testing.T) func(string) string {
	definitions := map[string]string{}
	text := testutil.ReadFile(t, "testdata/settings/abbreviations")
	for line := range strings.Lines(strings.ReplaceAll(commentPattern.ReplaceAllString(text, ""), "\n    ", " ")) {
		name, definition, _ := strings.Cut(strings.TrimSpace(line), " = ")
		definitions[name] = definition
	}
	return func(text string) string {
		for abbreviationPattern.MatchString(text) {
			text = abbreviationPattern.ReplaceAllStringFunc(text, func(call string) string {
				name, argument, _ := strings.Cut(strings.TrimSuffix(call, ")"), "(")
				if definitions[name] == "" {
					t.Errorf("unknown abbreviation %s", name)
				}
				return strings.ReplaceAll(definitions[name], "$", argument)
			})
		}
		return typePattern.ReplaceAllString(text, `"@type": type.googleapis.com/envoy.$1`)
	}
}

// checkEffects compares the result of the last push with effects.
func (p *settingsProxy) checkEffects(effects []string) error {
	var errs []error
	problems := p.problemsByKind()
	unexpected := maps.Clone(problems)
	for _, effect := range effects {
		if m := comparisonPattern.FindStringSubmatch(effect); m != nil {
			errs = append(errs, p.compare(m[1], m[2], m[3]))
			continue
		}
		kind, text, _ := strings.Cut(effect, ": ")
		delete(unexpected, kind)
		if problems[kind] == "" || !strings.Contains(problems[kind], text) {
			errs = append(errs, fmt.Errorf("problems = %q, want %s", problems, effect))
		}
	}
	if len(unexpected) > 0 {
		errs = append(errs, fmt.Errorf("unexpected problems: %q", unexpected))
	}
	return errors.Join(errs...)
}

func (p *settingsProxy) compare(path, operator, want string) error {
	path, isAbsolute := strings.CutPrefix(path, "/")
	if !isAbsolute {
		path = p.root + "." + path
	}
	steps := strings.Split(path, ".")
	got := fieldAt(reflect.ValueOf(p.result), steps)
	if constant, ok := constantsByName[want]; ok {
		want = fmt.Sprint(constant)
	} else if want == "previous" {
		want = fieldAt(reflect.ValueOf(p.previous), steps)
	}
	holds := map[string]bool{"=": got == want, "!=": got != want, "~": strings.Contains(got, want)}
	if !holds[operator] {
		return fmt.Errorf("%s = %s, want %s %s", path, got, operator, want)
	}
	return nil
}

// fieldAt formats the value at path, whose elements are names of fields or methods,
// keys of maps, indexes of slices, "*" for all indexes, or "len". A function gets
// the destination 10.9.8.7:80. It returns "nil" if the path leads to nothing.
func fieldAt(root reflect.Value, path []string) string {
	v := root
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	switch {
	case !v.IsValid():
		return "nil"
	case v.Kind() == reflect.Func:
		return fieldAt(v.Call([]reflect.Value{reflect.ValueOf(netip.MustParseAddrPort("10.9.8.7:80"))})[0], path)
	case len(path) == 0:
		return fmt.Sprint(v)
	}
	step, rest := path[0], path[1:]
	i, err := strconv.Atoi(step)
	switch {
	case step == "len":
		return strconv.Itoa(v.Len())
	case step == "*":
		var all []string
		for _, element := range v.Seq2() {
			all = append(all, fieldAt(element, rest))
		}
		return fmt.Sprint(all)
	case v.Kind() == reflect.Map:
		return fieldAt(v.MapIndex(reflect.ValueOf(step)), rest)
	case root.MethodByName(step).IsValid():
		return fieldAt(root.MethodByName(step).Call(nil)[0], rest)
	case err != nil && !v.FieldByName(step).IsValid():
		panic(fmt.Sprintf("%s has no field or method %s", v.Type(), step))
	case err != nil:
		return fieldAt(v.FieldByName(step), rest)
	case i < v.Len():
		return fieldAt(v.Index(i), rest)
	}
	return "nil"
}

// randomPortPredicate returns a predicate on the ports below 12, and a function
// with the same meaning.
func randomPortPredicate(r *rand.Rand, depth int) (*listenerv3.ListenerFilterChainMatchPredicate, func(int32) bool) {
	p := &listenerv3.ListenerFilterChainMatchPredicate{}
	if depth == 0 {
		if r.IntN(8) == 0 {
			p.Rule = &listenerv3.ListenerFilterChainMatchPredicate_AnyMatch{AnyMatch: true}
			return p, func(int32) bool { return true }
		}
		ports := &typev3.Int32Range{Start: r.Int32N(12) - 1, End: r.Int32N(12)}
		p.Rule = &listenerv3.ListenerFilterChainMatchPredicate_DestinationPortRange{DestinationPortRange: ports}
		return p, func(port int32) bool { return ports.Start <= port && port < ports.End }
	}
	a, matchesA := randomPortPredicate(r, depth-1)
	b, matchesB := randomPortPredicate(r, r.IntN(depth))
	both := &listenerv3.ListenerFilterChainMatchPredicate_MatchSet{
		Rules: []*listenerv3.ListenerFilterChainMatchPredicate{a, b},
	}
	switch r.IntN(3) {
	case 0:
		p.Rule = &listenerv3.ListenerFilterChainMatchPredicate_NotMatch{NotMatch: a}
		return p, func(port int32) bool { return !matchesA(port) }
	case 1:
		p.Rule = &listenerv3.ListenerFilterChainMatchPredicate_OrMatch{OrMatch: both}
		return p, func(port int32) bool { return matchesA(port) || matchesB(port) }
	}
	p.Rule = &listenerv3.ListenerFilterChainMatchPredicate_AndMatch{AndMatch: both}
	return p, func(port int32) bool { return matchesA(port) && matchesB(port) }
}

// The ports on which an inspector is disabled decide whether a connection gets its
// HTTP policies.
func TestPortSetMatchesPredicate(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		p, matches := randomPortPredicate(r, r.IntN(4))
		ports, err := findPortsMatchingPredicate(p)
		testutil.NoError(t, err)
		for _, port := range []uint16{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 65535} {
			if got, want := ports.Contains(port), matches(int32(port)); got != want {
				t.Fatalf("%v: Contains(%d) = %v, want %v", p, port, got, want)
			}
		}
	}
}
