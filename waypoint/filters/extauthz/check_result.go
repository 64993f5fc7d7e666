package extauthz

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A checkOutcome is the outcome of a call to the authorization service.
type checkOutcome uint8

const (
	outcomeError checkOutcome = iota // no response, or an error response
	outcomeDenied
	outcomeAllowed
)

// A checkResult is the response of the authorization service, over gRPC or
// HTTP.
type checkResult struct {
	outcome     checkOutcome
	errorReason string // set for outcomeError

	requestHeaders, responseHeaders []headerMutation // applied if the request is allowed
	removeHeaders                   []string
	queryParamsToSet                []*corev3.QueryParameter
	queryParamsToRemove             []string

	localReplyHeaders []headerMutation
	status            int // 0 selects the default status
	body              string

	metadata               *structpb.Struct
	hasUnknownAppendAction bool
}

// A headerMutation sets or adds a header. Its name is in lower case.
type headerMutation struct {
	name, value string
	action      corev3.HeaderValueOption_HeaderAppendAction
	// appendToExistingValue implements the deprecated append field. The value
	// is appended, after a comma, to the first existing header with this name.
	// Nothing is added if there is no such header.
	appendToExistingValue bool
}

func (m *headerMutation) apply(h *header.Fields) {
	_, exists := h.Get(m.name)
	switch {
	case m.appendToExistingValue:
		for i := range h.All() {
			if l := h.At(i); l.Name == m.name {
				l.Value += "," + m.value
				return
			}
		}
	case m.action == corev3.HeaderValueOption_ADD_IF_ABSENT && exists,
		m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS && !exists:
	case m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS,
		m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD:
		h.SetByName(m.name, m.value)
	default:
		h.Append(m.name, m.value)
	}
}

// applyMutations applies the header and query mutations in the authorization
// service's result to the request x. It returns an error if a mutation is
// invalid or forbidden.
func (f *httpFilter) applyMutations(x *filter.Exchange, r *checkResult) error {
	if err := f.validateHeaders("response header", r.responseHeaders); err != nil {
		return err
	}
	r.responseHeaders = slices.DeleteFunc(r.responseHeaders, func(m headerMutation) bool {
		return !callout.CanSendHeader(m.name, m.value)
	})
	changed := false
	touch := func(name string) {
		if f.rerouteHeaders == nil || f.rerouteHeaders[name] {
			changed = true
		}
	}
	for i := range r.requestHeaders {
		m := &r.requestHeaders[i]
		if ok, err := f.mutationRules.AllowsHeaderChange(m.name, false); err != nil {
			return err
		} else if !ok {
			continue
		}
		if !callout.IsValidHeader(m.name, m.value) {
			return fmt.Errorf("header %q is protected or has an invalid value", m.name)
		}
		if callout.IsFramingHeader(m.name) {
			continue
		}
		m.apply(&x.Request.Fields)
		touch(m.name)
	}
	for _, name := range r.removeHeaders {
		name = strings.ToLower(name)
		if ok, err := f.mutationRules.AllowsHeaderChange(name, true); err != nil {
			return err
		} else if !ok || !callout.CanSendHeader(name, "") {
			continue
		}
		x.Request.Fields.DelByName(name)
		touch(name)
	}
	if len(r.queryParamsToSet)+len(r.queryParamsToRemove) > 0 {
		for _, p := range r.queryParamsToSet {
			if f.validateMutations && !needsNoURLEncoding(p.GetKey()+p.GetValue()) {
				return fmt.Errorf("query parameter %q contains reserved characters", p.GetKey())
			}
		}
		path, err := mutateQuery(x.Request.Path, r.queryParamsToSet, r.queryParamsToRemove)
		if err != nil {
			return err
		}
		x.Request.Path = path
		changed = true
	}
	if changed && f.clearRouteCache {
		x.ClearRoute()
	}
	return nil
}

// validateHeaders checks the headers that the authorization service wants to
// send to the client. It returns an error if validate_mutations is set and one
// of them is invalid. kind is the description of such a header in the error
// message.
func (f *httpFilter) validateHeaders(kind string, list []headerMutation) error {
	for _, m := range list {
		if f.validateMutations && !callout.IsValidHeader(m.name, m.value) {
			return fmt.Errorf("%s %q has an invalid name or value", kind, m.name)
		}
	}
	return nil
}

// replyHeaders returns the headers of the local reply as alternating names and
// values. It omits headers that cannot be sent.
func (r *checkResult) replyHeaders() (list []string) {
	var h header.Fields
	for i := range r.localReplyHeaders {
		if m := &r.localReplyHeaders[i]; callout.CanSendHeader(m.name, m.value) {
			m.apply(&h)
		}
	}
	for _, f := range h.All() {
		list = append(list, f.Name, f.Value)
	}
	return list
}

// mutateQuery returns path with the given query parameters set and removed. As
// in Envoy, the resulting parameters are sorted by name.
func mutateQuery(path string, set []*corev3.QueryParameter, remove []string) (string, error) {
	path, query, _ := strings.Cut(path, "?")
	type parameter struct{ name, value string }
	var all []parameter
	for part := range strings.SplitSeq(query, "&") {
		if part != "" {
			name, value, _ := strings.Cut(part, "=")
			all = append(all, parameter{name, value})
		}
	}
	without := func(name string) {
		all = slices.DeleteFunc(all, func(p parameter) bool { return p.name == name })
	}
	for _, p := range set {
		if !isQuerySafe(p.GetKey()) || !isQuerySafe(p.GetValue()) {
			return "", fmt.Errorf("query parameter %q is not URL-encoded", p.GetKey())
		}
		without(p.GetKey())
		all = append(all, parameter{p.GetKey(), p.GetValue()})
	}
	for _, name := range remove {
		without(name)
	}
	slices.SortStableFunc(all, func(a, b parameter) int { return strings.Compare(a.name, b.name) })
	separator := "?"
	for _, p := range all {
		path += separator + p.name + "=" + p.value
		separator = "&"
	}
	return path, nil
}

// isQuerySafe reports whether s can be used in a URL query parameter without
// escaping, because it has no character that would end the parameter or the
// query.
func isQuerySafe(s string) bool {
	return !strings.ContainsFunc(s, func(c rune) bool { return c <= ' ' || c >= 0x7f || c == '#' || c == '&' })
}

// needsNoURLEncoding reports whether s consists only of characters that need no
// encoding in application/x-www-form-urlencoded. With validate_mutations, Envoy
// accepts only such query parameters from the authorization service, and
// rejects even "%20".
func needsNoURLEncoding(s string) bool {
	return strings.TrimLeft(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.*") == ""
}
