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
type outcome uint8

const (
	failed outcome = iota // it gave no answer, or says itself that it failed
	denied
	allowed
)

// answer is what the service says, over gRPC or HTTP.
type answer struct {
	outcome outcome
	why     string // it failed

	request, response []mutation // of one that is allowed
	remove            []string   // headers of the request
	setQuery          []*corev3.QueryParameter
	removeQuery       []string

	reply  []mutation // headers of the answer to the client
	status int        // 0: the default
	body   string

	metadata      *structpb.Struct
	unknownAction bool
}

// mutation sets or adds a header. Its name is lower-case.
type mutation struct {
	name, value string
	action      corev3.HeaderValueOption_HeaderAppendAction
	join        bool // the older append: the value goes behind that of a header that is there, in its first line, and else nowhere
}

func (m *mutation) apply(h *header.Fields) {
	_, there := h.Get(m.name)
	switch {
	case m.join:
		for i := range h.All() {
			if l := h.At(i); l.Name == m.name {
				l.Value += "," + m.value
				return
			}
		}
	case m.action == corev3.HeaderValueOption_ADD_IF_ABSENT && there, m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS && !there:
	case m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS, m.action == corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD:
		h.SetName(m.name, m.value)
	default:
		h.Append(m.name, m.value)
	}
}

// change makes the request what the service wants. An error means that it cannot be.
func (f *httpFilter) change(x *filter.Exchange, a *answer) error {
	if err := f.validate("response header", a.response); err != nil {
		return err
	}
	a.response = slices.DeleteFunc(a.response, func(m mutation) bool { return !callout.Sendable(m.name, m.value) })
	changed := false
	touch := func(name string) {
		if f.rerouteFor == nil || f.rerouteFor[name] {
			changed = true
		}
	}
	for i := range a.request {
		m := &a.request[i]
		if ok, err := f.rules.Allow(m.name, false); err != nil {
			return err
		} else if !ok {
			continue
		}
		if !callout.Valid(m.name, m.value) {
			return fmt.Errorf("header %q is protected or has an invalid value", m.name)
		}
		if callout.Framing(m.name) {
			continue
		}
		m.apply(&x.Request.Fields)
		touch(m.name)
	}
	for _, name := range a.remove {
		name = strings.ToLower(name)
		if ok, err := f.rules.Allow(name, true); err != nil {
			return err
		} else if !ok || !callout.Sendable(name, "") {
			continue
		}
		x.Request.Fields.DelName(name)
		touch(name)
	}
	if len(a.setQuery)+len(a.removeQuery) > 0 {
		for _, p := range a.setQuery {
			if f.strict && !unreserved(p.GetKey()+p.GetValue()) {
				return fmt.Errorf("query parameter %q contains reserved characters", p.GetKey())
			}
		}
		path, err := changeQuery(x.Request.Path, a.setQuery, a.removeQuery)
		if err != nil {
			return err
		}
		x.Request.Path, changed = path, true
	}
	if changed && f.reroute {
		x.ClearRoute()
	}
	return nil
}

// validate applies validate_mutations to headers for the client. what names one of them.
func (f *httpFilter) validate(what string, list []mutation) error {
	for _, m := range list {
		if f.strict && !callout.Valid(m.name, m.value) {
			return fmt.Errorf("%s %q has an invalid name or value", what, m.name)
		}
	}
	return nil
}

// replyHeaders are the headers of the answer to the client, as far as they can be sent.
func (a *answer) replyHeaders() (list []string) {
	var h header.Fields
	for i := range a.reply {
		if m := &a.reply[i]; callout.Sendable(m.name, m.value) {
			m.apply(&h)
		}
	}
	for _, f := range h.All() {
		list = append(list, f.Name, f.Value)
	}
	return list
}

// changeQuery sets and removes parameters. As in Envoy the query is then in the order of the names.
func changeQuery(path string, set []*corev3.QueryParameter, remove []string) (string, error) {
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
		if !inQuery(p.GetKey()) || !inQuery(p.GetValue()) {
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
func inQuery(s string) bool {
	return !strings.ContainsFunc(s, func(c rune) bool { return c <= ' ' || c >= 0x7f || c == '#' || c == '&' })
}

// unreserved tells whether s needs no encoding, as application/x-www-form-urlencoded has it. validate_mutations of Envoy takes nothing else,
// not even "%20".
func unreserved(s string) bool {
	return strings.TrimLeft(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.*") == ""
}
