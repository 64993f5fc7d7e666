// Package jsontometadata implements Envoy's JSON-to-metadata filter, which
// copies values from a JSON body to a request's dynamic metadata. Routes use
// that metadata to select subsets, and policies can match on it.
//
// The filter buffers the whole body, up to the request's buffer limit (1 MiB by
// default), and looks up the properties that its rules select. After it has
// applied request rules, the request is routed again. As in Envoy, a larger
// request gets 413 and a larger response 500, so that padding cannot hide a
// property from a policy.
//
// Envoy treats some JSON as invalid that many applications accept, such as a
// string with invalid UTF-8. For such a body, the filter applies a rule's
// on_error if it has one, and otherwise looks up the property.
//
// The filter is configured by
// envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata, and all
// fields are supported. The proxy fails closed on a rule that lacks a required
// value.
//
// Values go to the namespace envoy.filters.http.json_to_metadata, unless the
// rule names another. The counters are json_to_metadata.rq.* and
// json_to_metadata.rs.*.
package jsontometadata

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// defaultNamespace is the metadata namespace for rules that specify none. It is
// Envoy's canonical name for the filter, regardless of the filter's name in the
// chain.
const defaultNamespace = "envoy.filters.http.json_to_metadata"

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *jsonv3.JsonToMetadata) (filter.HTTPFilter, error) {
			f := &httpFilter{Named: name}
			var err error
			if f.requestRules, err = compileRuleSet(c.GetRequestRules(), stats, "json_to_metadata.rq."); err != nil {
				return nil, fmt.Errorf("request_rules.%w", err)
			}
			if f.responseRules, err = compileRuleSet(c.GetResponseRules(), stats, "json_to_metadata.rs."); err != nil {
				return nil, fmt.Errorf("response_rules.%w", err)
			}
			if f.requestRules == nil && f.responseRules == nil {
				return nil, errors.New("request_rules or response_rules is required")
			}
			return f, nil
		})
}

// A ruleSet holds the rules and counters for either requests or responses. A
// nil *ruleSet means that the direction has no rules.
type ruleSet struct {
	rules                 []rule
	contentTypes          []string
	contentTypeRegex      route.NameMatcher
	allowEmptyContentType bool

	successCount, contentTypeMismatches, noBodyCount, invalidJSONCount *metrics.Counter
}

type rule struct {
	jsonPath                                     []string
	entryIfPresent, entryIfMissing, entryOnError *jsonv3.JsonToMetadata_KeyValuePair
}

func compileRuleSet(c *jsonv3.JsonToMetadata_MatchRules, stats *metrics.Stats, base string) (*ruleSet, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // a nil ruleSet has no rules
	}
	s := &ruleSet{
		contentTypes:          c.GetAllowContentTypes(),
		allowEmptyContentType: c.GetAllowEmptyContentType(),
		successCount:          stats.EnvoyCounter(base + "success"),
		contentTypeMismatches: stats.EnvoyCounter(base + "mismatched_content_type"),
		noBodyCount:           stats.EnvoyCounter(base + "no_body"),
		invalidJSONCount:      stats.EnvoyCounter(base + "invalid_json_body"),
	}
	if len(s.contentTypes) == 0 {
		s.contentTypes = []string{"application/json"}
	}
	if r := c.GetAllowContentTypesRegex(); r != nil {
		var err error
		if s.contentTypeRegex, err = route.CompileNameMatcher(&matcherv3.ListStringMatcher{
			Patterns: []*matcherv3.StringMatcher{
				{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: r}},
			},
		}); err != nil {
			return nil, fmt.Errorf("allow_content_types_regex: %w", err)
		}
	}
	for i, r := range c.GetRules() {
		compiled := rule{
			entryIfPresent: r.GetOnPresent(),
			entryIfMissing: r.GetOnMissing(),
			entryOnError:   r.GetOnError(),
		}
		for _, k := range r.GetSelectors() {
			compiled.jsonPath = append(compiled.jsonPath, k.GetKey())
		}
		switch {
		case compiled.entryIfPresent == nil && compiled.entryIfMissing == nil && compiled.entryOnError == nil:
			return nil, fmt.Errorf("rules[%d]: on_present, on_missing or on_error is required", i)
		case compiled.entryIfMissing != nil && compiled.entryIfMissing.GetValue() == nil,
			compiled.entryOnError != nil && compiled.entryOnError.GetValue() == nil:
			return nil, fmt.Errorf("rules[%d]: on_missing and on_error require a value", i)
		}
		s.rules = append(s.rules, compiled)
	}
	return s, nil
}

type httpFilter struct {
	filter.Named
	requestRules, responseRules *ruleSet
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if f.requestRules == nil {
		return filter.Continue
	}
	action := f.requestRules.applyToBody(x, x.Request)
	if action == filter.Continue {
		x.ClearRoute()
	}
	return action
}

func (f *httpFilter) Response(x *filter.Exchange) {
	if f.responseRules != nil {
		f.responseRules.applyToBody(x, x.Response)
	}
}

// applyToBody evaluates the rules against the body of the message with headers
// h. Any action other than Continue means that the request has failed.
func (s *ruleSet) applyToBody(x *filter.Exchange, h *message.Head) filter.Action {
	w := pendingMetadataWrites{dynamicMetadata: &x.Metadata}
	defer w.commit()
	t := h.Fields.Value(header.ContentType)
	if (t == "" && !s.allowEmptyContentType) ||
		(t != "" && !slices.Contains(s.contentTypes, t) && !s.contentTypeRegex.Match(t)) {
		s.contentTypeMismatches.Inc()
		w.queueWriteForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.entryOnError })
		return filter.Continue
	}
	body, action := callout.ReadWholeBody(x, "json_to_metadata")
	if action != filter.Continue {
		return action
	}
	if len(body) == 0 {
		s.noBodyCount.Inc()
		w.queueWriteForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.entryIfMissing })
		return filter.Continue
	}
	scan := scanner{rest: trimDocument(body)}
	root := scan.value()
	valid := root != nil && len(scan.rest) == 0
	if valid && !scan.irregular {
		s.successCount.Inc()
	} else {
		s.invalidJSONCount.Inc()
	}
	for i := range s.rules {
		if r := &s.rules[i]; !valid || (scan.irregular && r.entryOnError != nil) {
			w.queueWrite(r.entryOnError, nil)
		} else {
			w.applyRule(r, root)
		}
	}
	if w.stringBytes > maxUnreservedBytes && !x.TryReserveMemory(w.stringBytes) {
		return x.SendLocalReply(callout.NoMemoryReply("not enough memory for the values that json_to_metadata extracted"))
	}
	return filter.Continue
}

// maxUnreservedBytes is the size of the extracted strings above which they count
// against the memory budget. Envoy extracts no string that is longer.
const maxUnreservedBytes = 8 << 10

// A pendingMetadataWrites collects the dynamic metadata entries extracted from
// one JSON body, and writes them together at the end. Because of the delay,
// preserve_existing_metadata_value protects only entries that existed before
// the filter ran, and not entries from an earlier rule.
type pendingMetadataWrites struct {
	dynamicMetadata *filter.DynamicMetadata
	pendingWrites   []metadataWrite
	stringBytes     int
}

type metadataWrite struct {
	namespace, key string
	value          *structpb.Value
}

func (w *pendingMetadataWrites) commit() {
	for _, v := range w.pendingWrites {
		w.dynamicMetadata.Set(v.namespace, v.key, v.value)
	}
}

func (w *pendingMetadataWrites) queueWriteForEachRule(
	rules []rule, selectEntry func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair,
) {
	for i := range rules {
		w.queueWrite(selectEntry(&rules[i]), nil)
	}
}

// applyRule evaluates the rule r against valid JSON text. It queues the rule's
// on_present entry if the selected property is a string, number or boolean that
// can be converted to the entry's type. Otherwise it queues the on_missing
// entry. As in Envoy, an on_present entry with a fixed value requires only that
// the property's parent object exists.
func (w *pendingMetadataWrites) applyRule(r *rule, in []byte) {
	last := len(r.jsonPath) - 1
	if isScalar(in) {
		w.queueWrite(r.entryIfMissing, nil)
		return
	}
	for _, key := range r.jsonPath[:last] {
		in = property(in, key)
		if in == nil || in[0] != '{' {
			w.queueWrite(r.entryIfMissing, nil)
			return
		}
	}
	if r.entryIfPresent.GetValue() != nil {
		w.queueWrite(r.entryIfPresent, nil)
		return
	}
	value := convert(r.entryIfPresent.GetType(), property(in, r.jsonPath[last]))
	if value == nil {
		w.queueWrite(r.entryIfMissing, nil)
		return
	}
	w.queueWrite(r.entryIfPresent, value)
}

// isScalar reports whether the JSON text is a string, number or boolean.
func isScalar(text []byte) bool {
	return len(text) > 0 && text[0] != '{' && text[0] != '[' && text[0] != 'n'
}

// queueWrite adds one dynamic metadata entry to the batch. e is a rule's
// on_present, on_missing or on_error, and names the metadata key. A fixed value
// in e replaces the given one. If e is nil, queueWrite does nothing.
func (w *pendingMetadataWrites) queueWrite(e *jsonv3.JsonToMetadata_KeyValuePair, value *structpb.Value) {
	if e == nil {
		return
	}
	in := cmp.Or(e.GetMetadataNamespace(), defaultNamespace)
	if e.GetPreserveExistingMetadataValue() && w.dynamicMetadata.Get(in, e.GetKey()) != nil {
		return
	}
	w.stringBytes += len(value.GetStringValue())
	w.pendingWrites = append(w.pendingWrites, metadataWrite{in, e.GetKey(), cmp.Or(e.GetValue(), value)})
}

// convert converts JSON text to type t, formatting strings as Envoy does. It
// returns nil if the text is not a scalar or cannot be converted.
func convert(t jsonv3.JsonToMetadata_ValueType, text []byte) *structpb.Value {
	if !isScalar(text) {
		return nil
	}
	var number string
	switch text[0] {
	case '"':
		s := unquote(text)
		if t != jsonv3.JsonToMetadata_NUMBER {
			return structpb.NewStringValue(s)
		}
		number = strings.TrimSpace(s)
	case 't', 'f':
		if t == jsonv3.JsonToMetadata_PROTOBUF_VALUE {
			return structpb.NewBoolValue(text[0] == 't')
		}
		number = "0"
		if text[0] == 't' {
			number = "1"
		}
	default:
		number = string(text)
	}
	// A float64 would round a large identifier.
	if i, err := strconv.ParseInt(number, 10, 64); err == nil && t == jsonv3.JsonToMetadata_STRING {
		return structpb.NewStringValue(strconv.FormatInt(i, 10))
	}
	f, err := strconv.ParseFloat(number, 64)
	switch {
	case err != nil && !errors.Is(err, strconv.ErrRange):
		return nil
	case t == jsonv3.JsonToMetadata_STRING:
		return structpb.NewStringValue(strconv.FormatFloat(f, 'f', 6, 64))
	}
	return structpb.NewNumberValue(f)
}
