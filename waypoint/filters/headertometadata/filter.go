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
const namespace = "envoy.filters.http.header_to_metadata"

// maxValue is the longest value that is written, in bytes. It is Envoy's.
const maxValue = 8 << 10

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	out := filter.Of(func(name filter.Named, c *configv3.Config) (filter.HTTP, error) {
		r, err := compile(c) // it may have no rules, and leave them to routes
		return &httpFilter{Named: name, rules: r}, err
	})
	return filter.WithRoutes(out, func(c *configv3.Config) (any, error) {
		if len(c.GetRequestRules())+len(c.GetResponseRules()) == 0 {
			return nil, errors.New("request_rules or response_rules is required")
		}
		return compile(c)
	})
}

type rules struct{ request, response []rule }

type rule struct {
	header, cookie   string
	present, missing *entry // nil: nothing is written
	remove           bool
}

// entry is what is written.
type entry struct {
	namespace, key string
	value          string // in place of the header's; "" for that
	kind           configv3.Config_ValueType
	base64         bool
	rewrite        *regexp.Regexp
	substitute     string
}

func compile(c *configv3.Config) (*rules, error) {
	request, err := xdsvalue.Each("request_rules[%d]: %w", c.GetRequestRules(), compileRule)
	if err != nil {
		return nil, err
	}
	response, err := xdsvalue.Each("response_rules[%d]: %w", c.GetResponseRules(), compileRule)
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
	if r.present, err = compileEntry(c.GetOnHeaderPresent()); err != nil {
		return r, fmt.Errorf("on_header_present: %w", err)
	}
	r.missing, err = compileEntry(c.GetOnHeaderMissing())
	return r, err
}

func compileEntry(c *configv3.Config_KeyValuePair) (*entry, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // nothing is written
	}
	e := &entry{key: c.GetKey(), value: c.GetValue(), kind: c.GetType(), base64: c.GetEncode() == configv3.Config_BASE64}
	e.namespace = cmp.Or(c.GetMetadataNamespace(), namespace)
	if rewrite := c.GetRegexValueRewrite(); rewrite != nil {
		if e.value != "" {
			return nil, errors.New("value and regex_value_rewrite may not both be set")
		}
		var err error
		if e.rewrite, err = regexp.Compile(rewrite.GetPattern().GetRegex()); err != nil {
			return nil, err
		}
		var ok bool
		if e.substitute, ok = route.Substitution(rewrite.GetSubstitution(), e.rewrite.NumSubexp()); !ok {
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
	apply(filter.At(x, f.Name(), f.rules).request, x.Request, &x.Metadata)
	return filter.Continue
}

func (f *httpFilter) Response(x *filter.Exchange) {
	apply(filter.At(x, f.Name(), f.rules).response, x.Response, &x.Metadata)
}

// ResponseAlone implements [filter.Bystander].
func (f *httpFilter) ResponseAlone(x *filter.Exchange) { f.Response(x) }

func apply(all []rule, head *message.Head, into *filter.Metadata) {
	for i := range all {
		r := &all[i]
		value, there := r.find(head)
		switch {
		case there && r.present != nil:
			r.present.write(value, into)
		case !there && r.missing != nil:
			r.missing.write("", into)
		}
		if there && r.remove {
			head.Fields.DelName(r.header)
		}
	}
}

func (r *rule) find(head *message.Head) (string, bool) {
	if r.header != "" {
		return head.Joined(r.header)
	}
	value, _, _ := head.Cookie(r.cookie)
	return value, value != ""
}

// write writes a value. One that is empty, too long or not of its kind is left out.
func (e *entry) write(value string, into *filter.Metadata) {
	if e.value != "" {
		value = e.value
	} else if e.rewrite != nil {
		value = e.rewrite.ReplaceAllString(value, e.substitute)
	}
	if value == "" || len(value) >= maxValue {
		return
	}
	if e.base64 {
		plain, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(value, "="))
		if err != nil || len(plain) == 0 {
			return
		}
		value = string(plain)
	}
	switch e.kind {
	case configv3.Config_NUMBER:
		if n, ok := number(value); ok {
			into.Set(e.namespace, e.key, structpb.NewNumberValue(n))
		}
	case configv3.Config_PROTOBUF_VALUE:
		v := &structpb.Value{}
		if proto.Unmarshal([]byte(value), v) == nil {
			into.Set(e.namespace, e.key, v)
		}
	default:
		into.SetString(e.namespace, e.key, value)
	}
}

// number reads one as C does: Go takes underscores, and hexadecimal digits only with an exponent.
func number(text string) (float64, bool) {
	text = strings.ToLower(strings.TrimSpace(text))
	if strings.Contains(text, "0x") && !strings.Contains(text, "p") {
		text += "p0"
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil && !strings.Contains(text, "_")
}
