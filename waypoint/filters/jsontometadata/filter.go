// Package jsontometadata writes what a JSON body says into a request's metadata, by which routes choose subsets and policies decide.
//
// What it does: waits for the whole body, of up to 1 MiB, and looks for the properties that its rules name. A request is then routed anew.
//
// Configured by: envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata: all fields. Refuses: a rule without a value where it needs one.
//
// Writes: metadata, under the filter's own namespace envoy.filters.http.json_to_metadata unless the rule names another; counters json_to_metadata.rq.* and rs.*.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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

// namespace is where values go of rules that name none (Envoy's name of the filter, whatever the chain calls it).
const defaultNamespace = "envoy.filters.http.json_to_metadata"

// HTTP returns the compiler.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, c *jsonv3.JsonToMetadata) (filter.HTTP, error) {
		f := &httpFilter{Named: name}
		var err error
		if f.request, err = compile(c.GetRequestRules(), stats, "json_to_metadata.rq."); err != nil {
			return nil, fmt.Errorf("request_rules.%w", err)
		}
		if f.response, err = compile(c.GetResponseRules(), stats, "json_to_metadata.rs."); err != nil {
			return nil, fmt.Errorf("response_rules.%w", err)
		}
		if f.request == nil && f.response == nil {
			return nil, errors.New("request_rules or response_rules is required")
		}
		return f, nil
	})
}

// side are the rules for one message; nil: there are none.
type ruleSet struct {
	rules                 []rule
	contentTypes          []string // content types
	contentTypeRegex      route.NameMatcher
	allowEmptyContentType bool // one without a content type will do

	success, mismatched, noBody, invalidJSON *metrics.Counter
}

type rule struct {
	path                          []string
	onPresent, onMissing, onError *jsonv3.JsonToMetadata_KeyValuePair
}

func compile(c *jsonv3.JsonToMetadata_MatchRules, stats *metrics.Stats, base string) (*ruleSet, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // see side
	}
	s := &ruleSet{
		contentTypes: c.GetAllowContentTypes(), allowEmptyContentType: c.GetAllowEmptyContentType(),
		success: stats.EnvoyCounter(base + "success"), mismatched: stats.EnvoyCounter(base + "mismatched_content_type"),
		noBody: stats.EnvoyCounter(base + "no_body"), invalidJSON: stats.EnvoyCounter(base + "invalid_json_body"),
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
		compiled := rule{onPresent: r.GetOnPresent(), onMissing: r.GetOnMissing(), onError: r.GetOnError()}
		for _, k := range r.GetSelectors() {
			compiled.path = append(compiled.path, k.GetKey())
		}
		switch {
		case compiled.onPresent == nil && compiled.onMissing == nil && compiled.onError == nil:
			return nil, fmt.Errorf("rules[%d]: on_present, on_missing or on_error is required", i)
		case compiled.onMissing != nil && compiled.onMissing.GetValue() == nil,
			compiled.onError != nil && compiled.onError.GetValue() == nil:
			return nil, fmt.Errorf("rules[%d]: on_missing and on_error require a value", i)
		}
		s.rules = append(s.rules, compiled)
	}
	return s, nil
}

type httpFilter struct {
	filter.Named
	request, response *ruleSet
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if f.request == nil {
		return filter.Continue
	}
	if f.request.apply(x, x.Request) != nil {
		return filter.Abandon
	}
	x.ClearRoute()
	return filter.Continue
}

func (f *httpFilter) Response(x *filter.Exchange) {
	if f.response != nil {
		_ = f.response.apply(x, x.Response) // the exchange knows that the answer has broken off
	}
}

// apply looks at the body of a message. An error means that it cannot be read.
func (s *ruleSet) apply(x *filter.Exchange, h *message.Head) error {
	w := metadataBatch{target: &x.Metadata}
	defer w.commit()
	t := h.Fields.Value(header.ContentType)
	if t == "" && !s.allowEmptyContentType ||
		t != "" && !slices.Contains(s.contentTypes, t) && !s.contentTypeRegex.Match(t) {
		s.mismatched.Inc()
		w.addForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.onError })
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
		s.noBody.Inc()
		w.addForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.onMissing })
	case !complete || protojson.Unmarshal(body, root) != nil:
		s.invalidJSON.Inc()
		w.addForEachRule(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.onError })
	default:
		s.success.Inc()
		for i := range s.rules {
			w.applyRule(&s.rules[i], root)
		}
	}
	return nil
}

// writes are the values for a message's metadata. They are written together: what was there before is what a rule may want to keep.
type metadataBatch struct {
	target  *filter.Metadata
	pending []metadataWrite
}

type metadataWrite struct {
	namespace, key string
	value          *structpb.Value
}

func (w *metadataBatch) commit() {
	for _, v := range w.pending {
		w.target.Set(v.namespace, v.key, v.value)
	}
}

func (w *metadataBatch) addForEachRule(rules []rule, selectEntry func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair) {
	for i := range rules {
		w.add(selectEntry(&rules[i]), nil)
	}
}

// find looks for a rule's property, which has to be a text, a number or a boolean. One that has a value of its own only needs the object that the property would be
// in, as in Envoy.
func (w *metadataBatch) applyRule(r *rule, in *structpb.Value) {
	last := len(r.path) - 1
	if isScalar(in) {
		w.add(r.onMissing, nil)
		return
	}
	for _, key := range r.path[:last] {
		if in = in.GetStructValue().GetFields()[key]; in.GetStructValue() == nil {
			w.add(r.onMissing, nil)
			return
		}
	}
	found := in.GetStructValue().GetFields()[r.path[last]]
	if !isScalar(found) && r.onPresent.GetValue() == nil {
		w.add(r.onMissing, nil)
		return
	}
	w.add(r.onPresent, found)
}

func isScalar(v *structpb.Value) bool {
	switch v.GetKind().(type) {
	case *structpb.Value_StringValue, *structpb.Value_NumberValue, *structpb.Value_BoolValue:
		return true
	}
	return false
}

// add notes what an entry wants: its own value, or else the one that was found, as the entry's type.
func (w *metadataBatch) add(e *jsonv3.JsonToMetadata_KeyValuePair, found *structpb.Value) {
	if e == nil {
		return
	}
	in := cmp.Or(e.GetMetadataNamespace(), defaultNamespace)
	if e.GetPreserveExistingMetadataValue() && w.target.Get(in, e.GetKey()) != nil {
		return
	}
	if v := e.GetValue(); v != nil {
		found = v
	} else {
		found = convertValue(e.GetType(), found)
	}
	if found != nil {
		w.pending = append(w.pending, metadataWrite{in, e.GetKey(), found})
	}
}

// as makes a value of another type, in the text that Envoy gives it; nil: it has none of that.
func convertValue(t jsonv3.JsonToMetadata_ValueType, v *structpb.Value) *structpb.Value {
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
			return convertValue(t, structpb.NewNumberValue(n))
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
