// Package headermutation adds, overwrites and removes headers.
//
// What it does: applies a list of mutations to the request's head on its way in, and another to the response's head on its way
// out, one after the other.
//
// Configured by: envoy.extensions.filters.http.header_mutation.v3.HeaderMutation (mutations: request_mutations,
// response_mutations; remove, remove_on_match, append with append_action and keep_empty_value), and HeaderMutationPerRoute: the mutations of route, virtual host and route
// configuration follow the filter's own, in this order, or with most_specific_header_mutations_wins in the reverse. istiod sends it as
// istio.waypoint.xfcc_client_identity, to name the client in x-forwarded-client-cert.
//
// Refuses: query_parameter_mutations, trailer mutations, formatters; names that begin
// with ":" and host, which policy and routes have been or will be decided by; and fields that frame the message or belong to
// the connection (content-length, transfer-encoding, connection, te, …), with which a backend may see two requests in one.
// Envoy allows all of these. remove_on_match passes over such names.
//
// Writes: headers. Where an overwriting mutation has no value to write, or one that cannot be sent, it removes the header: a
// backend that trusts the header would otherwise read the client's own. Envoy leaves that in place.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	mutationv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_mutation/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// HTTP returns the compiler.
func HTTP(o format.Options) filter.Compiler[filter.HTTP] {
	o.OmitEmpty = true // as in Envoy
	o.Report = nil     // an identity that is silently empty is worse than a chain that is refused
	out := filter.NewCompiler(func(name filter.Named, c *mutationv3.HeaderMutation) (filter.HTTP, error) {
		compiled, err := compileMutations(c.GetMutations(), o)
		return &httpFilter{
			Named: name, filterMutations: compiled, mostSpecificWins: c.GetMostSpecificHeaderMutationsWins(),
		}, err
	})
	return filter.WithPerRoute(out, func(c *mutationv3.HeaderMutationPerRoute) (any, error) {
		return compileMutations(c.GetMutations(), o)
	})
}

// mutations are those of the filter, or of one level of the routes.
type mutations struct{ request, response []mutation }

func compileMutations(m *mutationv3.Mutations, o format.Options) (*mutations, error) {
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
	request, err := xdsvalue.CompileEach("mutations.request_mutations[%d].%w", m.GetRequestMutations(), compileEntry)
	if err != nil {
		return nil, err
	}
	response, err := xdsvalue.CompileEach("mutations.response_mutations[%d].%w", m.GetResponseMutations(), compileEntry)
	return &mutations{request, response}, err
}

// mutation is one step. Without a value it removes.
type mutation struct {
	route.HeaderAdd
	removeMatcher *route.NameMatcher // in the place of Name
}

func compileMutation(c *rulesv3.HeaderMutation, o format.Options) (mutation, error) {
	switch a := c.GetAction().(type) {
	case *rulesv3.HeaderMutation_Remove:
		name := strings.ToLower(a.Remove)
		return mutation{HeaderAdd: route.HeaderAdd{Name: name}}, wrapError("remove", name, checkMutable(name))
	case *rulesv3.HeaderMutation_Append:
		m := mutation{HeaderAdd: route.HeaderAdd{
			Name:      strings.ToLower(a.Append.GetHeader().GetKey()),
			Action:    a.Append.GetAppendAction(),
			KeepEmpty: a.Append.GetKeepEmptyValue(),
		}}
		if err := checkMutable(m.Name); err != nil {
			return m, wrapError("append.header", m.Name, err)
		}
		if a.Append.GetAppend() != nil { //nolint:staticcheck // deprecated, and not to be passed over
			return m, errors.New("append.append: not supported; use append_action")
		}
		text := a.Append.GetHeader().GetValue()
		if raw := a.Append.GetHeader().GetRawValue(); len(raw) > 0 {
			text = string(raw)
		}
		var err error
		m.Value, err = format.Compile(text, o)
		return m, wrapError("append.header", m.Name, err)
	}
	names, err := route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: []*matcherv3.StringMatcher{c.GetRemoveOnMatch().GetKeyMatcher()},
	})
	return mutation{removeMatcher: &names}, wrapError("remove_on_match", "key_matcher", err)
}

func wrapError(field, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %q: %w", field, name, err)
}

// mutable refuses the headers that are not a filter's to change.
func checkMutable(name string) error {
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

// apply changes a head.
func applyMutations(steps []mutation, h *header.Fields, r *telemetry.Record) {
	for i := range steps {
		m := &steps[i]
		if m.removeMatcher != nil {
			h.DelFunc(func(f *header.Field) bool {
				return m.removeMatcher.Match(f.Name) && !callout.IsFramingHeader(f.Name)
			})
			continue
		}
		if m.Value == nil {
			h.DelName(m.Name)
			continue
		}
		switch v, ok := m.RenderValue(r); {
		case !ok && m.Overwrites():
			h.DelName(m.Name)
		case !ok || !m.AppliesTo(h):
		case m.Overwrites():
			h.SetName(m.Name, v)
		default:
			h.Append(m.Name, v)
		}
	}
}

type httpFilter struct {
	filter.Named
	filterMutations  *mutations
	mostSpecificWins bool // most_specific_header_mutations_wins
}

// ofRoute returns the mutations of all levels of the request's route, in the order in which they follow the filter's own.
func (f *httpFilter) routeMutations(x *filter.Exchange) []any {
	all := route.FilterConfigs(x, f.Name())
	if !f.mostSpecificWins {
		slices.Reverse(all)
	}
	return all
}

// Request changes the request's head.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	levels := f.routeMutations(x) // by the head as it is now
	if levels != nil {
		x.SetLocal(f, levels) // for the answer, wherever later filters lead the request
	}
	applyMutations(f.filterMutations.request, &x.Request.Fields, x.Record)
	for _, l := range levels {
		if m, ok := l.(*mutations); ok { // or a level that only turns the filter on or off
			applyMutations(m.request, &x.Request.Fields, x.Record)
		}
	}
	return filter.Continue
}

// Response changes the response's head.
func (f *httpFilter) Response(x *filter.Exchange) {
	levels, _ := x.Local(f).([]any)
	f.mutateResponse(x, levels)
}

// ResponseAlone implements [filter.Bystander].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) { f.mutateResponse(x, f.routeMutations(x)) }

func (f *httpFilter) mutateResponse(x *filter.Exchange, levels []any) {
	if len(f.filterMutations.response) == 0 && levels == nil {
		return
	}
	x.Record.ResponseHeaders = x.Response // for %RESP(…)%
	applyMutations(f.filterMutations.response, &x.Response.Fields, x.Record)
	for _, l := range levels {
		if m, ok := l.(*mutations); ok {
			applyMutations(m.response, &x.Response.Fields, x.Record)
		}
	}
}
