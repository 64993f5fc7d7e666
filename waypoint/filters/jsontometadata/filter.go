// Package jsontometadata implements Envoy's JSON-to-metadata filter, which
// copies values from a JSON body to a request's dynamic metadata. Routes use
// that metadata to select subsets, and policies can match on it.
//
// The filter buffers the whole body, up to the request's buffer limit (1 MiB by
// default), and looks up the properties that its rules select. After it has
// applied request rules, the request is routed again.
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
	"math"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// defaultNamespace is the metadata namespace for rules that specify none. It is
// Envoy's canonical name for the filter, regardless of the filter's name in the
// chain.
const defaultNamespace = "envoy.filters.http.json_to_metadata"

// NewHTTPFilterCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPFilterCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(
		func(name filter.ConfiguredFilterName, c *jsonv3.JsonToMetadata) (filter.HTTPFilter, error) {
			f := &httpFilter{ConfiguredFilterName: name}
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
		contentTypes: c.GetAllowContentTypes(), allowEmptyContentType: c.GetAllowEmptyContentType(),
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
			entryIfPresent: r.GetOnPresent(), entryIfMissing: r.GetOnMissing(), entryOnError: r.GetOnError(),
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
	filter.ConfiguredFilterName
	requestRules, responseRules *ruleSet
}

func (f *httpFilter) Request(x *filter.Exchange) filter.FilterChainAction {
	if f.requestRules == nil {
		return filter.Continue
	}
	if f.requestRules.applyToBody(x, x.Request) != nil {
		return filter.Abandon
	}
	x.ClearRoute()
	return filter.Continue
}

func (f *httpFilter) Response(x *filter.Exchange) {
	if f.responseRules != nil {
		_ = f.responseRules.applyToBody(x, x.Response) // the exchange handles a failed body read
	}
}

// applyToBody evaluates the rules against the body of the message with headers
// h. It returns an error only if the body cannot be read.
func (s *ruleSet) applyToBody(x *filter.Exchange, h *message.Head) error {
	w := pendingMetadataWrites{dynamicMetadata: &x.Metadata}
	defer w.commit()
	t := h.Fields.Value(header.ContentType)
	if t == "" && !s.allowEmptyContentType ||
		t != "" && !slices.Contains(s.contentTypes, t) && !s.contentTypeRegex.Match(t) {
		s.contentTypeMismatches.Inc()
		w.queueWriteForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.entryOnError })
		return nil
	}
	var body []byte
	complete := true
	if x.HasBody() {
		var err error
		if body, complete, err = x.ReadBody(x.BodyLimit()); err != nil {
			return err
		}
	}
	root := &structpb.Value{}
	switch {
	case len(body) == 0:
		s.noBodyCount.Inc()
		w.queueWriteForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.entryIfMissing })
	case !complete || protojson.Unmarshal(body, root) != nil:
		s.invalidJSONCount.Inc()
		w.queueWriteForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.entryOnError })
	default:
		s.successCount.Inc()
		for i := range s.rules {
			w.applyRule(&s.rules[i], root)
		}
	}
	return nil
}

// A pendingMetadataWrites collects the dynamic metadata entries extracted from
// one JSON body, and writes them together at the end. Because of the delay,
// preserve_existing_metadata_value protects only entries that existed before
// the filter ran, and not entries from an earlier rule.
type pendingMetadataWrites struct {
	dynamicMetadata *filter.DynamicMetadata
	pendingWrites   []metadataWrite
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

// applyRule evaluates the json_to_metadata rule r against the parsed JSON body.
// It queues the rule's on_present entry if the selected property is a string,
// number or boolean. Otherwise it queues the on_missing entry. As in Envoy, an
// on_present entry with a fixed value requires only that the property's parent
// object exists.
func (w *pendingMetadataWrites) applyRule(r *rule, in *structpb.Value) {
	last := len(r.jsonPath) - 1
	if isScalar(in) {
		w.queueWrite(r.entryIfMissing, nil)
		return
	}
	for _, key := range r.jsonPath[:last] {
		if in = in.GetStructValue().GetFields()[key]; in.GetStructValue() == nil {
			w.queueWrite(r.entryIfMissing, nil)
			return
		}
	}
	jsonValue := in.GetStructValue().GetFields()[r.jsonPath[last]]
	if !isScalar(jsonValue) && r.entryIfPresent.GetValue() == nil {
		w.queueWrite(r.entryIfMissing, nil)
		return
	}
	w.queueWrite(r.entryIfPresent, jsonValue)
}

func isScalar(v *structpb.Value) bool {
	switch v.GetKind().(type) {
	case *structpb.Value_StringValue, *structpb.Value_NumberValue, *structpb.Value_BoolValue:
		return true
	}
	return false
}

// queueWrite adds one dynamic metadata entry to the batch. The argument e is a
// rule's on_present, on_missing or similar setting, and names the metadata key.
// If e has a fixed value, that value is used. Otherwise jsonValue is converted
// to the type that e specifies. If e is nil, queueWrite does nothing.
func (w *pendingMetadataWrites) queueWrite(e *jsonv3.JsonToMetadata_KeyValuePair, jsonValue *structpb.Value) {
	if e == nil {
		return
	}
	in := cmp.Or(e.GetMetadataNamespace(), defaultNamespace)
	if e.GetPreserveExistingMetadataValue() && w.dynamicMetadata.Get(in, e.GetKey()) != nil {
		return
	}
	if v := e.GetValue(); v != nil {
		jsonValue = v
	} else {
		jsonValue = convertToMetadataType(e.GetType(), jsonValue)
	}
	if jsonValue != nil {
		w.pendingWrites = append(w.pendingWrites, metadataWrite{in, e.GetKey(), jsonValue})
	}
}

// convertToMetadataType converts v to type t, formatting strings as Envoy does.
// It returns nil if v cannot be converted.
func convertToMetadataType(t jsonv3.JsonToMetadata_ValueType, v *structpb.Value) *structpb.Value {
	switch k := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		if t != jsonv3.JsonToMetadata_NUMBER {
			return v
		}
		if n, err := strconv.ParseFloat(k.StringValue, 64); err == nil {
			return structpb.NewNumberValue(n)
		}
		return nil
	case *structpb.Value_BoolValue:
		n := 0.0
		if k.BoolValue {
			n = 1
		}
		if t != jsonv3.JsonToMetadata_PROTOBUF_VALUE {
			return convertToMetadataType(t, structpb.NewNumberValue(n))
		}
	case *structpb.Value_NumberValue:
		if t == jsonv3.JsonToMetadata_STRING && k.NumberValue == math.Trunc(k.NumberValue) {
			return structpb.NewStringValue(strconv.FormatFloat(k.NumberValue, 'f', -1, 64))
		}
		if t == jsonv3.JsonToMetadata_STRING {
			return structpb.NewStringValue(strconv.FormatFloat(k.NumberValue, 'f', 6, 64))
		}
	}
	return v
}
