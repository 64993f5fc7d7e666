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
const namespace = "envoy.filters.http.json_to_metadata"

// HTTP returns the compiler.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	return filter.Of(func(name filter.Named, c *jsonv3.JsonToMetadata) (filter.HTTP, error) {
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
type side struct {
	rules   []rule
	types   []string // content types
	more    route.Names
	untyped bool // one without a content type will do

	success, mismatched, empty, invalid *metrics.Counter
}

type rule struct {
	path                    []string
	present, missing, wrong *jsonv3.JsonToMetadata_KeyValuePair
}

func compile(c *jsonv3.JsonToMetadata_MatchRules, stats *metrics.Stats, base string) (*side, error) {
	if c == nil {
		return nil, nil //nolint:nilnil // see side
	}
	s := &side{
		types: c.GetAllowContentTypes(), untyped: c.GetAllowEmptyContentType(),
		success: stats.EnvoyCounter(base + "success"), mismatched: stats.EnvoyCounter(base + "mismatched_content_type"),
		empty: stats.EnvoyCounter(base + "no_body"), invalid: stats.EnvoyCounter(base + "invalid_json_body"),
	}
	if len(s.types) == 0 {
		s.types = []string{"application/json"}
	}
	if r := c.GetAllowContentTypesRegex(); r != nil {
		var err error
		if s.more, err = route.CompileNames(&matcherv3.ListStringMatcher{Patterns: []*matcherv3.StringMatcher{
			{MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: r}},
		}}); err != nil {
			return nil, fmt.Errorf("allow_content_types_regex: %w", err)
		}
	}
	for i, r := range c.GetRules() {
		one := rule{present: r.GetOnPresent(), missing: r.GetOnMissing(), wrong: r.GetOnError()}
		for _, k := range r.GetSelectors() {
			one.path = append(one.path, k.GetKey())
		}
		switch {
		case one.present == nil && one.missing == nil && one.wrong == nil:
			return nil, fmt.Errorf("rules[%d]: on_present, on_missing or on_error is required", i)
		case one.missing != nil && one.missing.GetValue() == nil, one.wrong != nil && one.wrong.GetValue() == nil:
			return nil, fmt.Errorf("rules[%d]: on_missing and on_error require a value", i)
		}
		s.rules = append(s.rules, one)
	}
	return s, nil
}

type httpFilter struct {
	filter.Named
	request, response *side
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
func (s *side) apply(x *filter.Exchange, h *message.Head) error {
	w := writes{to: &x.Metadata}
	defer w.end()
	t := h.Fields.Value(header.ContentType)
	if t == "" && !s.untyped || t != "" && !slices.Contains(s.types, t) && !s.more.Match(t) {
		s.mismatched.Inc()
		w.each(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.wrong })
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
		s.empty.Inc()
		w.each(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.missing })
	case !complete || protojson.Unmarshal(body, root) != nil:
		s.invalid.Inc()
		w.each(s.rules, func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair { return r.wrong })
	default:
		s.success.Inc()
		for i := range s.rules {
			w.find(&s.rules[i], root)
		}
	}
	return nil
}

// writes are the values for a message's metadata. They are written together: what was there before is what a rule may want to keep.
type writes struct {
	to  *filter.Metadata
	all []written
}

type written struct {
	namespace, key string
	value          *structpb.Value
}

func (w *writes) end() {
	for _, v := range w.all {
		w.to.Set(v.namespace, v.key, v.value)
	}
}

func (w *writes) each(rules []rule, which func(r *rule) *jsonv3.JsonToMetadata_KeyValuePair) {
	for i := range rules {
		w.add(which(&rules[i]), nil)
	}
}

// find looks for a rule's property, which has to be a text, a number or a boolean. One that has a value of its own only needs the object that the property would be
// in, as in Envoy.
func (w *writes) find(r *rule, in *structpb.Value) {
	last := len(r.path) - 1
	if isPlain(in) {
		w.add(r.missing, nil)
		return
	}
	for _, key := range r.path[:last] {
		if in = in.GetStructValue().GetFields()[key]; in.GetStructValue() == nil {
			w.add(r.missing, nil)
			return
		}
	}
	found := in.GetStructValue().GetFields()[r.path[last]]
	if !isPlain(found) && r.present.GetValue() == nil {
		w.add(r.missing, nil)
		return
	}
	w.add(r.present, found)
}

func isPlain(v *structpb.Value) bool {
	switch v.GetKind().(type) {
	case *structpb.Value_StringValue, *structpb.Value_NumberValue, *structpb.Value_BoolValue:
		return true
	}
	return false
}

// add notes what an entry wants: its own value, or else the one that was found, as the entry's type.
func (w *writes) add(e *jsonv3.JsonToMetadata_KeyValuePair, found *structpb.Value) {
	if e == nil {
		return
	}
	in := cmp.Or(e.GetMetadataNamespace(), namespace)
	if e.GetPreserveExistingMetadataValue() && w.to.Get(in, e.GetKey()) != nil {
		return
	}
	if v := e.GetValue(); v != nil {
		found = v
	} else {
		found = as(e.GetType(), found)
	}
	if found != nil {
		w.all = append(w.all, written{in, e.GetKey(), found})
	}
}

// as makes a value of another type, in the text that Envoy gives it; nil: it has none of that.
func as(t jsonv3.JsonToMetadata_ValueType, v *structpb.Value) *structpb.Value {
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
			return as(t, structpb.NewNumberValue(n))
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
