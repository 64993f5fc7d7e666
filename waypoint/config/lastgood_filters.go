package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// A filterList holds the HTTP filters of a connection manager that has
// extensions. Policies and passive filters lack their configuration, which can
// be large. A nil list is empty.
type filterList struct{ versions []*filterVersion }

func newFilterList(versions []*filterVersion) *filterList {
	if !slices.ContainsFunc(versions, func(v *filterVersion) bool { return v.isExtension }) {
		return nil
	}
	l := &filterList{slices.Clone(versions)}
	for i, v := range versions {
		if !v.isExtension && !v.isGuard && !v.isTransformer {
			l.versions[i] = &filterVersion{name: v.name, discovered: v.discovered, jwtHeaders: v.jwtHeaders}
		}
	}
	return l
}

func (v *filterVersion) isLoading() bool   { return v.loading }
func (v *filterVersion) isStopped() bool   { return v.loading || v.extensionErr != nil }
func (v *filterVersion) isRunning() bool   { return v.isExtension && !v.isStopped() }
func (v *filterVersion) failsClosed() bool { return v.err != nil && !v.loading && !v.disabled }

func (v *filterVersion) equal(w *filterVersion) bool {
	return v.name == w.name && v.disabled == w.disabled && v.isStopped() == w.isStopped() &&
		proto.Equal(v.packed, w.packed)
}

// sameExceptStopped reports whether requests pass through the same filters in a
// and in b.
func sameExceptStopped(a, b []*filterVersion) bool {
	a = slices.DeleteFunc(slices.Clone(a), (*filterVersion).isStopped)
	b = slices.DeleteFunc(slices.Clone(b), (*filterVersion).isStopped)
	return slices.EqualFunc(a, b, (*filterVersion).equal)
}

func (l *filterList) has(match func(*filterVersion) bool) bool {
	return l != nil && slices.ContainsFunc(l.versions, match)
}

// hasExtension reports whether l has an extension with the given filter name.
func (l *filterList) hasExtension(name string) bool {
	return l.has(func(v *filterVersion) bool { return v.isExtension && v.name == name })
}

// runsAllOf reports whether every extension that runs in old also runs in l.
func (l *filterList) runsAllOf(old *filterList) bool {
	return !old.has(func(v *filterVersion) bool { return v.isRunning() && !l.has(v.equal) })
}

// addsNoNameTo reports whether l has at most as many extensions of each name as
// old.
func (l *filterList) addsNoNameTo(old *filterList) bool {
	added := map[string]int{}
	for _, v := range l.versions {
		added[v.name]++
	}
	for _, v := range old.versions {
		added[v.name]--
	}
	return !l.has(func(v *filterVersion) bool { return v.isExtension && added[v.name] > 0 })
}

// withVersions returns a copy of l in which each ECDS filter that does not run
// is replaced by its entry in loaded. It returns nil if there is no such entry,
// or if another plugin is still loading.
func (l *filterList) withVersions(loaded map[string]*filterVersion) *filterList {
	out := &filterList{slices.Clone(l.versions)}
	for i, v := range l.versions {
		if shared := loaded[v.name]; v.discovered && v.isStopped() && shared != nil {
			out.versions[i] = new(*shared)
			out.versions[i].disabled = v.disabled
		}
	}
	if slices.Equal(out.versions, l.versions) || out.has((*filterVersion).isLoading) {
		return nil
	}
	return out
}

// splitExtensions separates the extensions in versions from the other filters.
// positions holds the number of other filters before each extension.
func splitExtensions(versions []*filterVersion) (extensions, others []*filterVersion, positions []int) {
	for _, v := range versions {
		if v.isExtension {
			extensions = append(extensions, v)
			positions = append(positions, len(others))
		} else {
			others = append(others, v)
		}
	}
	return extensions, others, positions
}

// placeIn returns next with its extensions replaced by those of l. They keep
// their order, and their side of every filter that both lists have. Their side
// of a new filter, such as a Service's first policy, follows from where next has
// extensions. placeIn returns an error if that leaves any doubt, or if next
// lacks a guard, whose check may have moved to an extension that does not run.
// It also does so if the extensions would read the output of changed filters.
func (l *filterList) placeIn(next []*filterVersion) ([]*filterVersion, error) {
	old, oldOthers, oldPositions := splitExtensions(l.versions)
	edited, others, positions := splitExtensions(next)
	if slices.ContainsFunc(others, func(v *filterVersion) bool { return l.hasExtension(v.name) }) {
		return nil, errors.New("another filter has the name of an extension")
	}
	for _, old := range oldOthers {
		if old.isGuard && !slices.ContainsFunc(others, func(v *filterVersion) bool { return v.name == old.name }) {
			return nil, fmt.Errorf("filter %q was removed, and an extension may have replaced it", old.name)
		}
	}
	sameName := func(a, b *filterVersion) bool { return a.name == b.name }
	sameNames := slices.EqualFunc(old, edited, sameName)
	var out []*filterVersion
	placed := 0 // the number of other filters in out
	for i, v := range old {
		first, last := positionRange(others, oldOthers[:oldPositions[i]], oldOthers[oldPositions[i]:])
		first = max(first, placed)
		candidates := positions
		if sameNames {
			candidates = positions[i : i+1]
		} else if j := slices.IndexFunc(edited, v.equal); j >= 0 {
			candidates = positions[j : j+1]
		}
		at := max(first, min(candidates[0], last))
		if first > last || at != max(first, min(candidates[len(candidates)-1], last)) {
			return nil, fmt.Errorf("the position of filter %q among the other filters is unknown", v.name)
		}
		out = append(append(out, others[placed:at]...), v)
		placed = at
	}
	before := oldOthers[:oldPositions[len(old)-1]]
	if !slices.EqualFunc(l.inputsAmong(before), l.inputsAmong(others[:placed]), (*filterVersion).equal) {
		return nil, errors.New("a filter that prepares requests for an extension has changed")
	}
	for _, v := range before {
		for _, h := range v.jwtHeaders {
			sets := func(w *filterVersion) bool { return slices.Contains(w.jwtHeaders, h) }
			if !slices.ContainsFunc(others[:placed], sets) {
				return nil, fmt.Errorf("header %q no longer has the JWT claim that an extension may expect", h.name)
			}
		}
	}
	return append(out, others[placed:]...), nil
}

// A jwtHeader is a request header that jwt_authn sets to a claim, or to the whole
// payload if claim is empty. An extension can trust it only for as long as the
// filter removes the client's value.
type jwtHeader struct{ name, claim string }

// jwtHeadersOf returns the headers that config sets, if it configures jwt_authn.
// Its other settings, such as keys, must still update beside a stale extension.
func jwtHeadersOf(config proto.Message) (headers []jwtHeader) {
	jwt, _ := config.(*jwtv3.JwtAuthentication)
	for _, p := range jwt.GetProviders() {
		if name := p.GetForwardPayloadHeader(); name != "" {
			headers = append(headers, jwtHeader{name: strings.ToLower(name)})
		}
		for _, to := range p.GetClaimToHeaders() {
			headers = append(headers, jwtHeader{strings.ToLower(to.GetHeaderName()), to.GetClaimName()})
		}
	}
	return headers
}

// inputsAmong returns those of filters whose output the extensions of l may rely
// on. A new guard is not one of them.
func (l *filterList) inputsAmong(filters []*filterVersion) []*filterVersion {
	return slices.DeleteFunc(slices.Clone(filters), func(v *filterVersion) bool {
		return !v.isTransformer && !l.has(func(old *filterVersion) bool { return old.isGuard && old.name == v.name })
	})
}

// positionRange returns the first and last index at which an extension can be
// inserted into filters, if it was between before and after.
func positionRange(filters, before, after []*filterVersion) (first, last int) {
	last = len(filters)
	precede, follow := map[string]int{}, map[string]bool{}
	for _, v := range before {
		precede[v.name]++
	}
	for _, v := range after {
		follow[v.name] = true
	}
	for i, v := range filters {
		switch {
		case precede[v.name] > 0 && follow[v.name]:
			precede[v.name]--
			first = i + 1
		case precede[v.name] > 0:
			first = i + 1
		case follow[v.name]:
			last = min(last, i)
		}
	}
	return first, last
}
