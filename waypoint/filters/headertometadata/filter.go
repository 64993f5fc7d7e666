// Package headertometadata implements Envoy's header-to-metadata filter, which
// copies header and cookie values to a request's dynamic metadata. Routes use
// that metadata to select subsets, and policies can match on it.
//
// The filter applies its rules in order to the request headers and to the
// response headers. A rule can write one value if the header is present and
// another if it is missing, and can remove the header. Repeated headers are
// joined with commas. Values go to the namespace
// envoy.filters.http.header_to_metadata, unless the rule names another.
//
// The filter is configured by
// envoy.extensions.filters.http.header_to_metadata.v3.Config, and a route can
// replace that configuration. All fields are supported, but stat_prefix has no
// effect because the filter has no counters. The proxy fails closed on rules
// that Envoy rejects, such as a rule with neither a header nor a cookie, with
// no action, or with both value and regex_value_rewrite.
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

	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// defaultNamespace is the metadata namespace for rules that specify none. It is
// Envoy's canonical name for the filter, regardless of the filter's name in the
// chain.
const defaultNamespace = "envoy.filters.http.header_to_metadata"

// maxValueLen is the length limit, in bytes, for metadata values. A value of
// this length or longer is not written. Envoy uses the same limit.
const maxValueLen = 8 << 10

// NewHTTPCompiler returns the compiler that builds the header_to_metadata HTTP
// filter from its xDS configuration.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(func(name filter.Named, c *configv3.Config) (filter.HTTPFilter, error) {
		r, err := compileRuleLists(c) // the rules may all be per route
		return &httpFilter{Named: name, rules: r}, err
	})
	return filter.WithPerRouteConfig(out, func(c *configv3.Config) (any, error) {
		if len(c.GetRequestRules())+len(c.GetResponseRules()) == 0 {
			return nil, errors.New("request_rules or response_rules is required")
		}
		return compileRuleLists(c)
	})
}

type ruleSet struct{ request, response []rule }

type rule struct {
	headerName, cookieName         string
	entryIfPresent, entryIfMissing *metadataEntry // if nil, nothing is written
	removeHeader                   bool
}

// A metadataEntry specifies the metadata key that a rule writes and how its
// value is computed.
type metadataEntry struct {
	namespace, key string
	fixedValue     string // if set, replaces the header's value
	valueType      configv3.Config_ValueType
	isBase64       bool
	rewritePattern *regexp.Regexp
	substitution   string
}

func compileRuleLists(c *configv3.Config) (*ruleSet, error) {
	request, err := xdsvalue.Map("request_rules[%d]: %w", c.GetRequestRules(), compileRule)
	if err != nil {
		return nil, err
	}
	response, err := xdsvalue.Map("response_rules[%d]: %w", c.GetResponseRules(), compileRule)
	return &ruleSet{request, response}, err
}

func compileRule(c *configv3.Config_Rule) (rule, error) {
	r := rule{headerName: strings.ToLower(c.GetHeader()), cookieName: c.GetCookie(), removeHeader: c.GetRemove()}
	switch {
	case (r.headerName == "") == (r.cookieName == ""):
		return r, errors.New("exactly one of header and cookie must be set")
	case r.cookieName != "" && r.removeHeader:
		return r, errors.New("remove: a cookie cannot be removed")
	case c.GetOnHeaderPresent() == nil && c.GetOnHeaderMissing() == nil:
		return r, errors.New("on_header_present or on_header_missing is required")
	case c.GetOnHeaderMissing() != nil && c.GetOnHeaderMissing().GetValue() == "":
		return r, errors.New("on_header_missing: value is required")
	}
	var err error
	if r.entryIfPresent, err = compileMetadataEntry(c.GetOnHeaderPresent()); err != nil {
		return r, fmt.Errorf("on_header_present: %w", err)
	}
	r.entryIfMissing, err = compileMetadataEntry(c.GetOnHeaderMissing())
	return r, err
}

func compileMetadataEntry(c *configv3.Config_KeyValuePair) (*metadataEntry, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // the rule writes nothing in this case
	}
	e := &metadataEntry{
		key:        c.GetKey(),
		fixedValue: c.GetValue(),
		valueType:  c.GetType(),
		isBase64:   c.GetEncode() == configv3.Config_BASE64,
	}
	e.namespace = cmp.Or(c.GetMetadataNamespace(), defaultNamespace)
	if rewrite := c.GetRegexValueRewrite(); rewrite != nil {
		if e.fixedValue != "" {
			return nil, errors.New("value and regex_value_rewrite may not both be set")
		}
		var err error
		if e.rewritePattern, err = regexp.Compile(rewrite.GetPattern().GetRegex()); err != nil {
			return nil, err
		}
		var ok bool
		e.substitution, ok = xdsmatch.ConvertSubstitution(rewrite.GetSubstitution(), e.rewritePattern.NumSubexp())
		if !ok {
			e.rewritePattern = nil // Envoy accepts it but replaces nothing
		}
	}
	return e, nil
}

type httpFilter struct {
	filter.Named
	rules *ruleSet
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	applyRules(filter.PerRouteOr(x, f.Name(), f.rules).request, x.Request, &x.Metadata)
	return filter.Continue
}

func (f *httpFilter) Response(x *filter.Exchange) {
	applyRules(filter.PerRouteOr(x, f.Name(), f.rules).response, x.Response, &x.Metadata)
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) { f.Response(x) }

func applyRules(all []rule, head *message.Head, metadata *filter.DynamicMetadata) {
	for i := range all {
		r := &all[i]
		value, present := r.lookupHeaderOrCookie(head)
		switch {
		case present && r.entryIfPresent != nil:
			r.entryIfPresent.writeToMetadata(value, metadata)
		case !present && r.entryIfMissing != nil:
			r.entryIfMissing.writeToMetadata("", metadata)
		}
		if present && r.removeHeader {
			head.Fields.DelByName(r.headerName)
		}
	}
}

func (r *rule) lookupHeaderOrCookie(head *message.Head) (string, bool) {
	if r.headerName != "" {
		return head.JoinedHeaderValues(r.headerName)
	}
	value, _, _ := head.Cookie(r.cookieName)
	return value, value != ""
}

// writeToMetadata converts the header value and stores it in metadata. It skips
// a value that is empty, too long or not valid for the entry's type.
func (e *metadataEntry) writeToMetadata(value string, metadata *filter.DynamicMetadata) {
	if e.fixedValue != "" {
		value = e.fixedValue
	} else if e.rewritePattern != nil {
		value = e.rewritePattern.ReplaceAllString(value, e.substitution)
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

// parseNumber parses a floating-point number with C's syntax. Unlike Go, C
// rejects underscores and accepts hexadecimal digits without an exponent.
func parseNumber(text string) (float64, bool) {
	text = strings.ToLower(strings.TrimSpace(text))
	if strings.Contains(text, "0x") && !strings.Contains(text, "p") {
		text += "p0"
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil && !strings.Contains(text, "_")
}
