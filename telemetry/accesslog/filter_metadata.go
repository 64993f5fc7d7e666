package accesslog

import (
	"fmt"
	"slices"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// compileMetadataFilter returns a filter that matches a value in the request's
// dynamic metadata. If the value is absent, the filter matches unless
// match_if_key_not_found is false. The matcher's invert field has no effect, as
// in Envoy.
func compileMetadataFilter(f *accesslogv3.MetadataFilter) (recordFilter, error) {
	matchIfAbsent := f.GetMatchIfKeyNotFound() == nil || f.GetMatchIfKeyNotFound().GetValue()
	m := f.GetMatcher()
	if m == nil {
		return func(*telemetry.Record) bool { return matchIfAbsent }, nil
	}
	match, err := compileValueMatcher(m.GetValue())
	if err != nil {
		return nil, fmt.Errorf("metadata_filter: %w", err)
	}
	var path []string
	for _, p := range m.GetPath() {
		path = append(path, p.GetKey())
	}
	return func(r *telemetry.Record) bool {
		v := r.MetadataValue(telemetry.MetadataRequest, m.GetFilter(), path)
		if v.GetKind() == nil {
			return matchIfAbsent
		}
		return match(v)
	}, nil
}

// compileValueMatcher compiles an envoy.type.matcher.v3.ValueMatcher.
func compileValueMatcher(m *matcherv3.ValueMatcher) (func(*structpb.Value) bool, error) {
	switch m.GetMatchPattern().(type) {
	case *matcherv3.ValueMatcher_NullMatch_:
		return func(v *structpb.Value) bool {
			_, ok := v.GetKind().(*structpb.Value_NullValue)
			return ok
		}, nil
	case *matcherv3.ValueMatcher_PresentMatch:
		return func(*structpb.Value) bool { return m.GetPresentMatch() }, nil
	case *matcherv3.ValueMatcher_BoolMatch:
		return func(v *structpb.Value) bool {
			b, ok := v.GetKind().(*structpb.Value_BoolValue)
			return ok && b.BoolValue == m.GetBoolMatch()
		}, nil
	case *matcherv3.ValueMatcher_DoubleMatch:
		return func(v *structpb.Value) bool {
			n, ok := v.GetKind().(*structpb.Value_NumberValue)
			if d := m.GetDoubleMatch(); d.GetRange() != nil {
				return ok && n.NumberValue >= d.GetRange().GetStart() && n.NumberValue < d.GetRange().GetEnd()
			}
			return ok && n.NumberValue == m.GetDoubleMatch().GetExact()
		}, nil
	case *matcherv3.ValueMatcher_StringMatch:
		match, err := compileStringMatcher(m.GetStringMatch())
		return func(v *structpb.Value) bool {
			s, ok := v.GetKind().(*structpb.Value_StringValue)
			return ok && match != nil && match(s.StringValue)
		}, err
	case *matcherv3.ValueMatcher_ListMatch:
		one, err := compileValueMatcher(m.GetListMatch().GetOneOf())
		return func(v *structpb.Value) bool { return slices.ContainsFunc(v.GetListValue().GetValues(), one) }, err
	case *matcherv3.ValueMatcher_OrMatch:
		var list []func(*structpb.Value) bool
		for _, part := range m.GetOrMatch().GetValueMatchers() {
			match, err := compileValueMatcher(part)
			if err != nil {
				return nil, err
			}
			list = append(list, match)
		}
		return func(v *structpb.Value) bool {
			return slices.ContainsFunc(list, func(match func(*structpb.Value) bool) bool { return match(v) })
		}, nil
	}
	return func(*structpb.Value) bool { return false }, nil // an empty matcher matches nothing
}
