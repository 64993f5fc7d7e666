// Package headermutation implements Envoy's header mutation filter, which adds,
// overwrites and removes request and response headers. Mutations are applied in
// order.
//
// The filter is configured by
// envoy.extensions.filters.http.header_mutation.v3.HeaderMutation. It supports
// request_mutations and response_mutations with remove, remove_on_match and
// append, including append_action and keep_empty_value. istiod sends the filter
// as istio.waypoint.xfcc_client_identity to identify the client in
// x-forwarded-client-cert.
//
// The mutations of HeaderMutationPerRoute run after the filter's mutations, in
// the order route, virtual host, route configuration. With
// most_specific_header_mutations_wins, that order is reversed.
//
// The proxy fails closed on the following, although Envoy allows them:
//   - query_parameter_mutations, trailer mutations and formatters
//   - mutations of pseudo-headers and host, on which policy and routing
//     decisions depend
//   - mutations of framing and hop-by-hop headers such as content-length,
//     transfer-encoding, connection and te, which could make an upstream read
//     one request as two
//
// The remove_on_match action skips such headers.
//
// If an overwriting mutation has no value, or has a value that cannot be sent,
// the filter removes the header. Envoy leaves the header in place, so an
// upstream that trusts the header would read the client's value.
package headermutation

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	mutationv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_mutation/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// NewHTTPCompiler returns the filter's compiler. The options o apply to the
// format strings in header values.
func NewHTTPCompiler(o format.Options) filter.ConfigCompiler[filter.HTTPFilter] {
	o.OmitEmpty = true // as in Envoy
	// An unknown format operator must be an error, because failing closed is
	// better than silently sending an empty identity.
	o.Report = nil
	out := filter.NewCompiler(
		func(name filter.Named, c *mutationv3.HeaderMutation) (filter.HTTPFilter, error) {
			compiled, err := compileMutations(c.GetMutations(), o)
			return &httpFilter{
				Named:                    name,
				mutations:                compiled,
				mostSpecificMutationsWin: c.GetMostSpecificHeaderMutationsWins(),
			}, err
		})
	return filter.WithPerRouteConfig(out, func(c *mutationv3.HeaderMutationPerRoute) (any, error) {
		return compileMutations(c.GetMutations(), o)
	})
}

// mutationLists holds the header mutations of the filter or of one level of the
// route configuration.
type mutationLists struct{ request, response []mutation }

func compileMutations(m *mutationv3.Mutations, o format.Options) (*mutationLists, error) {
	for _, field := range []struct {
		name  string
		isSet bool
	}{
		{"query_parameter_mutations", len(m.GetQueryParameterMutations()) > 0},
		{"request_trailers_mutations", len(m.GetRequestTrailersMutations()) > 0},
		{"response_trailers_mutations", len(m.GetResponseTrailersMutations()) > 0},
		{"formatters", len(m.GetFormatters()) > 0},
	} {
		if field.isSet {
			return nil, fmt.Errorf("mutations.%s: not supported", field.name)
		}
	}
	compileEntry := func(c *rulesv3.HeaderMutation) (mutation, error) { return compileMutation(c, o) }
	request, err := xdsvalue.Map("mutations.request_mutations[%d].%w", m.GetRequestMutations(), compileEntry)
	if err != nil {
		return nil, err
	}
	response, err := xdsvalue.Map("mutations.response_mutations[%d].%w",
		m.GetResponseMutations(), compileEntry)
	return &mutationLists{request, response}, err
}

// A mutation is one operation of the header_mutation filter. If Value is
// non-nil, the operation adds a header. Otherwise it removes the header called
// Name, or all headers that match headersToRemoveMatcher.
type mutation struct {
	route.HeaderAdd
	headersToRemoveMatcher *route.NameMatcher // if set, replaces Name
}

func compileMutation(c *rulesv3.HeaderMutation, o format.Options) (mutation, error) {
	switch a := c.GetAction().(type) {
	case *rulesv3.HeaderMutation_Remove:
		name := strings.ToLower(a.Remove)
		return mutation{HeaderAdd: route.HeaderAdd{Name: name}},
			wrapHeaderError("remove", name, checkHeaderMutable(name))
	case *rulesv3.HeaderMutation_Append:
		m := mutation{HeaderAdd: route.HeaderAdd{
			Name:      strings.ToLower(a.Append.GetHeader().GetKey()),
			Action:    a.Append.GetAppendAction(),
			KeepEmpty: a.Append.GetKeepEmptyValue(),
		}}
		if err := checkHeaderMutable(m.Name); err != nil {
			return m, wrapHeaderError("append.header", m.Name, err)
		}
		if a.Append.GetAppend() != nil { //nolint:staticcheck // deprecated, but must not be ignored
			return m, errors.New("append.append: not supported; use append_action")
		}
		text := a.Append.GetHeader().GetValue()
		if raw := a.Append.GetHeader().GetRawValue(); len(raw) > 0 {
			text = string(raw)
		}
		var err error
		m.Value, err = format.Compile(route.TranslateLegacyOperators(text), o)
		return m, wrapHeaderError("append.header", m.Name, err)
	}
	names, err := route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: []*matcherv3.StringMatcher{c.GetRemoveOnMatch().GetKeyMatcher()},
	})
	return mutation{headersToRemoveMatcher: &names}, wrapHeaderError("remove_on_match", "key_matcher", err)
}

func wrapHeaderError(field, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %q: %w", field, name, err)
}

// checkHeaderMutable returns an error if the filter must not change the named
// header.
func checkHeaderMutable(name string) error {
	switch {
	case name == "" || name[0] == ':':
		return errors.New("a pseudo-header may not be changed")
	case name == "host" || callout.IsFramingHeader(name):
		return errors.New("this header may not be changed")
	case !callout.IsValidHeader(name, ""):
		return errors.New("invalid header name")
	}
	return nil
}

// applyMutations applies the given mutations to the headers h in order. Format
// strings read their values from the telemetry record r.
func applyMutations(steps []mutation, h *header.Fields, section header.Section, r *telemetry.Record) {
	for i := range steps {
		m := &steps[i]
		if m.headersToRemoveMatcher != nil {
			h.DelFunc(func(f *header.Field) bool {
				return m.headersToRemoveMatcher.Match(f.Name) && !callout.IsFramingHeader(f.Name)
			})
			continue
		}
		if m.Value == nil {
			h.DelByName(m.Name)
			continue
		}
		v, ok := m.RenderValue(r)
		switch {
		case !ok && m.Overwrites():
			h.DelByName(m.Name)
		case !ok || !m.AppliesTo(h):
		case m.Overwrites():
			h.SetByName(m.Name, v)
		default:
			h.Append(m.Name, v)
			h.JoinRepeated(section) // the next step may read the header
		}
	}
}

type httpFilter struct {
	filter.Named
	mutations                *mutationLists
	mostSpecificMutationsWin bool // most_specific_header_mutations_wins
}

// routeMutations returns the header_mutation configurations that the request x
// gets from its route, its virtual host and the other levels of the route
// configuration. The caller must apply them in the returned order, after the
// mutations in the filter's own configuration.
func (f *httpFilter) routeMutations(x *filter.Exchange) []any {
	all := route.FilterConfigs(x, f.Name())
	if !f.mostSpecificMutationsWin {
		slices.Reverse(all)
	}
	return all
}

// Request applies the request mutations of the filter and of the route.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	levels := f.routeMutations(x) // route before the headers change
	if levels != nil {
		// The response uses the same levels, even if a later filter reroutes
		// the request.
		x.SetPrivateData(f, levels)
	}
	applyMutations(f.mutations.request, &x.Request.Fields, header.RequestHeaders, x.Record)
	for _, l := range levels {
		if m, ok := l.(*mutationLists); ok { // some levels only toggle the filter
			applyMutations(m.request, &x.Request.Fields, header.RequestHeaders, x.Record)
		}
	}
	return filter.Continue
}

// Response applies the response mutations of the filter and of the route.
func (f *httpFilter) Response(x *filter.Exchange) {
	levels, _ := x.PrivateData(f).([]any)
	f.mutateResponse(x, levels)
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) { f.mutateResponse(x, f.routeMutations(x)) }

func (f *httpFilter) mutateResponse(x *filter.Exchange, levels []any) {
	if len(f.mutations.response) == 0 && levels == nil {
		return
	}
	x.Record.ResponseHeaders = x.Response // for %RESP(...)%
	applyMutations(f.mutations.response, &x.Response.Fields, header.ResponseHeaders, x.Record)
	for _, l := range levels {
		if m, ok := l.(*mutationLists); ok {
			applyMutations(m.response, &x.Response.Fields, header.ResponseHeaders, x.Record)
		}
	}
}
