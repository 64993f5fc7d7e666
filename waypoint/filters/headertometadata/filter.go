// Package headertometadata writes what headers and cookies say into a request's metadata, by which routes choose subsets and policies decide.
//
// What it does: goes through its rules in order, for the request's head and for the answer's. A rule writes a value where the header is there, and another where it
// is missing. The lines of a header count as one, joined with commas.
//
// Configured by: envoy.extensions.filters.http.header_to_metadata.v3.Config, at the filter and at routes in its place: all fields. stat_prefix has no effect: there are
// no counters.
// Refuses: rules that Envoy refuses (neither a header nor a cookie, nothing to do, value beside regex_value_rewrite).
//
// Writes: metadata, under the filter's own namespace envoy.filters.http.header_to_metadata unless the rule names another; takes off headers that a rule removes.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package headertometadata

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	configv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_to_metadata/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"
)

// namespace is where values go of rules that name none (Envoy's name of the filter, whatever the chain calls it).
const defaultNamespace = "envoy.filters.http.header_to_metadata"

// maxValue is the longest value that is written, in bytes. It is Envoy's.
const maxValueLen = 8 << 10

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, c *configv3.Config) (filter.HTTP, error) {
		r, err := compile(c) // it may have no rules, and leave them to routes
		return &httpFilter{Named: name, rules: r}, err
	})
	return filter.WithPerRoute(out, func(c *configv3.Config) (any, error) {
		if len(c.GetRequestRules())+len(c.GetResponseRules()) == 0 {
			return nil, errors.New("request_rules or response_rules is required")
		}
		return compile(c)
	})
}

type rules struct{ request, response []rule }

type rule struct {
	header, cookie       string
	onPresent, onMissing *metadataEntry // nil: nothing is written
	remove               bool
}

// entry is what is written.
type metadataEntry struct {
	namespace, key string
	value          string // in place of the header's; "" for that
	valueType      configv3.Config_ValueType
	isBase64       bool
	rewrite        *regexp.Regexp
	substitution   string
}

func compile(c *configv3.Config) (*rules, error) {
	request, err := xdsvalue.CompileEach("request_rules[%d]: %w", c.GetRequestRules(), compileRule)
	if err != nil {
		return nil, err
	}
	response, err := xdsvalue.CompileEach("response_rules[%d]: %w", c.GetResponseRules(), compileRule)
	return &rules{request, response}, err
}

func compileRule(c *configv3.Config_Rule) (rule, error) {
	r := rule{header: strings.ToLower(c.GetHeader()), cookie: c.GetCookie(), remove: c.GetRemove()}
	switch {
	case (r.header == "") == (r.cookie == ""):
		return r, errors.New("exactly one of header and cookie must be set")
	case r.cookie != "" && r.remove:
		return r, errors.New("remove: a cookie cannot be removed")
	case c.GetOnHeaderPresent() == nil && c.GetOnHeaderMissing() == nil:
		return r, errors.New("on_header_present or on_header_missing is required")
	case c.GetOnHeaderMissing() != nil && c.GetOnHeaderMissing().GetValue() == "":
		return r, errors.New("on_header_missing: value is required")
	}
	var err error
	if r.onPresent, err = compileEntry(c.GetOnHeaderPresent()); err != nil {
		return r, fmt.Errorf("on_header_present: %w", err)
	}
	r.onMissing, err = compileEntry(c.GetOnHeaderMissing())
	return r, err
}

func compileEntry(c *configv3.Config_KeyValuePair) (*metadataEntry, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // nothing is written
	}
	e := &metadataEntry{
		key: c.GetKey(), value: c.GetValue(), valueType: c.GetType(), isBase64: c.GetEncode() == configv3.Config_BASE64,
	}
	e.namespace = cmp.Or(c.GetMetadataNamespace(), defaultNamespace)
	if rewrite := c.GetRegexValueRewrite(); rewrite != nil {
		if e.value != "" {
			return nil, errors.New("value and regex_value_rewrite may not both be set")
		}
		var err error
		if e.rewrite, err = regexp.Compile(rewrite.GetPattern().GetRegex()); err != nil {
			return nil, err
		}
		var ok bool
		if e.substitution, ok = route.ConvertSubstitution(rewrite.GetSubstitution(), e.rewrite.NumSubexp()); !ok {
			e.rewrite = nil // Envoy takes it, and RE2 then replaces nothing
		}
	}
	return e, nil
}

type httpFilter struct {
	filter.Named
	rules *rules
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	applyRules(filter.PerRouteOr(x, f.Name(), f.rules).request, x.Request, &x.Metadata)
	return filter.Continue
}

func (f *httpFilter) Response(x *filter.Exchange) {
	applyRules(filter.PerRouteOr(x, f.Name(), f.rules).response, x.Response, &x.Metadata)
}

// ResponseAlone implements [filter.Bystander].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) { f.Response(x) }

func applyRules(all []rule, head *message.Head, metadata *filter.Metadata) {
	for i := range all {
		r := &all[i]
		value, present := r.lookupValue(head)
		switch {
		case present && r.onPresent != nil:
			r.onPresent.write(value, metadata)
		case !present && r.onMissing != nil:
			r.onMissing.write("", metadata)
		}
		if present && r.remove {
			head.Fields.DelName(r.header)
		}
	}
}

func (r *rule) lookupValue(head *message.Head) (string, bool) {
	if r.header != "" {
		return head.Joined(r.header)
	}
	value, _, _ := head.Cookie(r.cookie)
	return value, value != ""
}

// write writes a value. One that is empty, too long or not of its kind is left out.
func (e *metadataEntry) write(value string, metadata *filter.Metadata) {
	if e.value != "" {
		value = e.value
	} else if e.rewrite != nil {
		value = e.rewrite.ReplaceAllString(value, e.substitution)
	}
	if value == "" || len(value) >= maxValueLen {
		return
	}
	if e.isBase64 {
		plain, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(value, "="))
		if err != nil || len(plain) == 0 {
			return
		}
		value = string(plain)
	}
	switch e.valueType {
	case configv3.Config_NUMBER:
		if n, ok := parseNumber(value); ok {
			metadata.Set(e.namespace, e.key, structpb.NewNumberValue(n))
		}
	case configv3.Config_PROTOBUF_VALUE:
		v := &structpb.Value{}
		if proto.Unmarshal([]byte(value), v) == nil {
			metadata.Set(e.namespace, e.key, v)
		}
	default:
		metadata.SetString(e.namespace, e.key, value)
	}
}

// number reads one as C does: Go takes underscores, and hexadecimal digits only with an exponent.
func parseNumber(text string) (float64, bool) {
	text = strings.ToLower(strings.TrimSpace(text))
	if strings.Contains(text, "0x") && !strings.Contains(text, "p") {
		text += "p0"
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil && !strings.Contains(text, "_")
}
