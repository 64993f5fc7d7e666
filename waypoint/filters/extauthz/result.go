package extauthz

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// outcome is what the service says.
type checkOutcome uint8

const (
	outcomeError checkOutcome = iota // it gave no answer, or says itself that it failed
	outcomeDenied
	outcomeAllowed
)

// answer is what the service says, over gRPC or HTTP.
type checkResult struct {
	outcome     checkOutcome
	errorReason string // it failed

	requestHeaders, responseHeaders []headerMutation // of one that is allowed
	removeHeaders                   []string         // headers of the request
	setQuery                        []*corev3.QueryParameter
	removeQuery                     []string

	replyMutations []headerMutation // headers of the answer to the client
	status         int              // 0: the default
	body           string

	metadata         *structpb.Struct
	hasUnknownAction bool
}

// mutation sets or adds a header. Its name is lower-case.
type headerMutation struct {
	name, value  string
	action       corev3.HeaderValueOption_HeaderAppendAction
	joinExisting bool // the older append: the value goes behind that of a header that is there, in its first line, and else nowhere
}

func (m *headerMutation) apply(h *header.Fields) {
	_, exists := h.Get(m.name)
	switch {
	case m.joinExisting:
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
		h.SetName(m.name, m.value)
	default:
		h.Append(m.name, m.value)
	}
}

// change makes the request what the service wants. An error means that it cannot be.
func (f *httpFilter) applyMutations(x *filter.Exchange, a *checkResult) error {
	if err := f.validateHeaders("response header", a.responseHeaders); err != nil {
		return err
	}
	a.responseHeaders = slices.DeleteFunc(a.responseHeaders, func(m headerMutation) bool {
		return !callout.CanSendHeader(m.name, m.value)
	})
	changed := false
	touch := func(name string) {
		if f.clearRouteHeaders == nil || f.clearRouteHeaders[name] {
			changed = true
		}
	}
	for i := range a.requestHeaders {
		m := &a.requestHeaders[i]
		if ok, err := f.mutationRules.Allow(m.name, false); err != nil {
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
	for _, name := range a.removeHeaders {
		name = strings.ToLower(name)
		if ok, err := f.mutationRules.Allow(name, true); err != nil {
			return err
		} else if !ok || !callout.CanSendHeader(name, "") {
			continue
		}
		x.Request.Fields.DelName(name)
		touch(name)
	}
	if len(a.setQuery)+len(a.removeQuery) > 0 {
		for _, p := range a.setQuery {
			if f.validateMutations && !isUnreserved(p.GetKey()+p.GetValue()) {
				return fmt.Errorf("query parameter %q contains reserved characters", p.GetKey())
			}
		}
		path, err := mutateQuery(x.Request.Path, a.setQuery, a.removeQuery)
		if err != nil {
			return err
		}
		x.Request.Path, changed = path, true
	}
	if changed && f.clearRouteCache {
		x.ClearRoute()
	}
	return nil
}

// validate applies validate_mutations to headers for the client. what names one of them.
func (f *httpFilter) validateHeaders(kind string, list []headerMutation) error {
	for _, m := range list {
		if f.validateMutations && !callout.IsValidHeader(m.name, m.value) {
			return fmt.Errorf("%s %q has an invalid name or value", kind, m.name)
		}
	}
	return nil
}

// replyHeaders are the headers of the answer to the client, as far as they can be sent.
func (a *checkResult) replyHeaders() (list []string) {
	var h header.Fields
	for i := range a.replyMutations {
		if m := &a.replyMutations[i]; callout.CanSendHeader(m.name, m.value) {
			m.apply(&h)
		}
	}
	for _, f := range h.All() {
		list = append(list, f.Name, f.Value)
	}
	return list
}

// changeQuery sets and removes parameters. As in Envoy the query is then in the order of the names.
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

// inQuery tells whether s can stand in a query, and stays in its place there.
func isQuerySafe(s string) bool {
	return !strings.ContainsFunc(s, func(c rune) bool { return c <= ' ' || c >= 0x7f || c == '#' || c == '&' })
}

// unreserved tells whether s needs no encoding, as application/x-www-form-urlencoded has it. validate_mutations of Envoy takes nothing else,
// not even "%20".
func isUnreserved(s string) bool {
	return strings.TrimLeft(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.*") == ""
}
