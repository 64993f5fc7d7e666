package xdsclient

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// inflight is a response between receive and finish.
type inflightResponse struct {
	subscription *subscription
	response     *discoveryv3.DeltaDiscoveryResponse
	update       *Update
	// candidates are the resources that would enter the cache: those of the update, and the malformed ones, of which
	// rejected says why.
	candidates []*Resource
	rejected   []Rejection
}

// receive takes a response. It returns the update to apply, or nil if there is nothing to tell the consumer; either way finish has
// to follow. Nothing of the response's values is kept but copies: their memory is used again after receive. A response of a type that was not
// asked for on this stream is ignored, as Envoy does: an answer would be taken for a subscription.
func (m *stateMachine) receive(resp *discoveryv3.DeltaDiscoveryResponse) *Update {
	s := m.subsByType[resp.GetTypeUrl()]
	if s == nil || !s.requested {
		m.warnf("ignored a response of type %q, which the client is not subscribed to", resp.GetTypeUrl())
		return nil
	}
	s.stats.Attempts++
	f := &inflightResponse{subscription: s, response: resp, update: &Update{
		TypeURL:       s.typeURL,
		First:         !s.stats.Received,
		SystemVersion: resp.GetSystemVersionInfo(),
	}}
	m.inflight = f
	if m.clean != nil {
		for _, r := range resp.GetResources() {
			if got := r.GetResource(); got != nil {
				got.Value = m.clean(got.GetTypeUrl(), got.GetValue())
			}
		}
	}

	first, ambiguous := indexResourceNames(resp)
	for i, r := range resp.GetResources() {
		s.stats.Bytes += uint64(len(r.GetResource().GetValue()))
		name := r.GetName()
		if name != "" && !s.isSubscribed(name) {
			continue // unsubscribed while the response was under way
		}
		if name == "" {
			f.rejected = append(f.rejected, Rejection{
				Name: fmt.Sprintf("(resource %d)", i), Field: "name", Reason: "must not be empty",
			})
			continue
		}
		if first[name] != r {
			continue // an exact repetition, or already rejected as ambiguous
		}
		f.classifyResource(r, ambiguous[name])
	}
	removed := resp.GetRemovedResources()
	if s.wildcard && s.versionsOmitted && !s.gotResponse {
		removed = sortedNames(s.entries)
	}
	alreadyRemoved := make(map[string]bool, len(removed))
	for _, name := range removed {
		if e := s.entries[name]; e != nil && e.accepted != nil && first[name] == nil && !alreadyRemoved[name] {
			alreadyRemoved[name] = true // once is enough
			f.update.Removed = append(f.update.Removed, name)
		}
	}
	for _, e := range resp.GetResourceErrors() {
		m.warnf("%s: the control plane reports an error for %q: %s", ShortType(s.typeURL),
			e.GetResourceName().GetName(), e.GetErrorDetail().GetMessage())
	}
	if n := len(resp.GetRemovedResourceNames()); n > 0 {
		m.warnf("%s: ignored %d removals in removed_resource_names because dynamic parameters are not supported",
			ShortType(s.typeURL), n)
	}
	if len(f.update.Changed) == 0 && len(f.update.Removed) == 0 && !f.update.First {
		return nil
	}
	return f.update
}

// resource sorts one resource of the response: unchanged, changed or malformed.
func (f *inflightResponse) classifyResource(r *discoveryv3.Resource, ambiguous string) {
	s := f.subscription
	e := s.entries[r.GetName()]
	hasAccepted := e != nil && e.accepted != nil
	candidate := func() *Resource {
		res := &Resource{TypeURL: s.typeURL, Name: r.GetName(), Version: r.GetVersion()}
		res.setValue(r.GetResource().GetValue(), e)
		f.candidates = append(f.candidates, res)
		return res
	}
	malformed := func(field, reason string) {
		f.rejected = append(f.rejected, candidate().Reject(field, reason))
	}
	switch got := r.GetResource(); {
	case ambiguous != "":
		malformed("name", ambiguous)
	case r.GetTtl() != nil:
		malformed("ttl",
			"expiring resources are not supported; send the resource without a ttl and remove it explicitly")
	case r.GetResourceName() != nil:
		malformed("resource_name", "dynamic parameters are not supported; use name")
	case got == nil && hasAccepted:
		// A heartbeat: the resource is as it was.
	case got == nil:
		malformed("resource", "missing")
	case got.GetTypeUrl() != s.typeURL:
		malformed("resource.type_url",
			fmt.Sprintf("%q differs from the response's type %q", got.GetTypeUrl(), s.typeURL))
	case hasAccepted && s.isUnchanged(e.accepted, got.GetValue()):
		s.stats.Unchanged++
		// Only the version may be new. A rejected version that was taken back leaves no trace.
		if e.accepted.Version != r.GetVersion() {
			next := *e.accepted // others may be reading the old one
			next.Version = r.GetVersion()
			e.accepted = &next
		}
		e.failure = nil
	default:
		f.update.Changed = append(f.update.Changed, candidate())
	}
}

// names returns the first resource of each name in a response, and the names that it uses in two meanings, with these. Envoy refuses
// such a response as a whole.
func indexResourceNames(
	resp *discoveryv3.DeltaDiscoveryResponse,
) (first map[string]*discoveryv3.Resource, ambiguous map[string]string) {
	ambiguous = make(map[string]string)
	first = make(map[string]*discoveryv3.Resource, len(resp.GetResources()))
	for _, r := range resp.GetResources() {
		other, duplicate := first[r.GetName()]
		if !duplicate {
			first[r.GetName()] = r
		} else if !bytes.Equal(other.GetResource().GetValue(), r.GetResource().GetValue()) {
			ambiguous[r.GetName()] = "the response contains two different resources with this name"
		}
	}
	for _, name := range resp.GetRemovedResources() {
		if first[name] != nil {
			ambiguous[name] = "the response both updates and removes this resource"
		}
	}
	return first, ambiguous
}

// finish ends what receive began: it takes over what was not rejected and prepares the answer. now is the time of the update, behind what the
// consumer has taken without putting it in force.
func (m *stateMachine) finish(rejected []Rejection, now time.Time, unapplied ...Rejection) {
	f := m.inflight
	if f == nil {
		return
	}
	m.inflight = nil
	s := f.subscription
	rejected = append(f.rejected, rejected...)
	failures := make(map[string]*Failure)
	for _, r := range rejected {
		fail := failures[r.Name]
		if fail == nil {
			failures[r.Name] = &Failure{Time: now, Details: r.details()}
		} else {
			fail.Details += "; " + r.details()
		}
	}
	if !s.gotResponse && s.wildcard {
		s.dropNeverAccepted()
	}
	s.gotResponse, s.stats.Received = true, true
	for _, r := range f.candidates {
		if !s.isSubscribed(r.Name) {
			continue // unsubscribed during Apply
		}
		e := s.entries[r.Name]
		if e == nil {
			e = &cacheEntry{}
			s.entries[r.Name] = e
		}
		if fail := failures[r.Name]; fail != nil {
			fail.Resource = r
			e.failure = fail
			continue
		}
		e.accepted, e.lastUpdated, e.failure = s.toCachedForm(r), now, nil
	}
	for _, name := range f.update.Removed {
		delete(s.entries, name)
	}
	for _, name := range f.response.GetRemovedResources() {
		if e := s.entries[name]; e != nil && e.accepted == nil && failures[name] == nil {
			delete(s.entries, name) // it never was in force: the consumer need not know, the error is over
		}
	}
	m.queueAckOrNack(f, rejected, unapplied, now)
}

// answer queues the ACK, or the NACK if anything was rejected or is behind.
func (m *stateMachine) queueAckOrNack(f *inflightResponse, rejected, unapplied []Rejection, now time.Time) {
	s, resp := f.subscription, f.response
	req := &discoveryv3.DeltaDiscoveryRequest{TypeUrl: s.typeURL, ResponseNonce: resp.GetNonce()}
	s.stats.Nonce = resp.GetNonce()
	s.stats.LastUpdate = now
	if len(rejected)+len(unapplied) == 0 {
		s.stats.Accepted++
		s.stats.SystemVersion = resp.GetSystemVersionInfo()
		s.stats.LastError = ""
	} else {
		req.ErrorDetail = errorDetail(s.typeURL, append(rejected, unapplied...))
		if detail := req.ErrorDetail.GetMessage(); detail != s.stats.LastError {
			if len(rejected) > 0 { // of what is behind the consumer knows more
				m.warnf("%s: rejected: %s", ShortType(s.typeURL), detail) // once, though istiod sends all listeners with each push
			}
			s.stats.LastError = detail
		}
		s.stats.Rejected++
		s.stats.LastErrorTime = now
	}
	if m.streamOpen {
		m.pendingAcks = append(m.pendingAcks, req)
	}
}

// forgetFailures drops the resources that were rejected and never accepted. The server does not know that we remember them, so it
// would not report their removal after a reconnect; if they still exist, the first response of the stream brings them again.
func (s *subscription) dropNeverAccepted() {
	for name, e := range s.entries {
		if e.accepted == nil {
			delete(s.entries, name)
		}
	}
}

// stored returns what is kept of an accepted resource.
func (s *subscription) toCachedForm(r *Resource) *Resource {
	if !s.digestOnly {
		return r
	}
	sum := sha256.Sum256(r.Bytes())
	return &Resource{TypeURL: r.TypeURL, Name: r.Name, Version: r.Version, Value: sum[:]}
}

// sameBytes compares bytes with what is kept of the resource in force.
func (s *subscription) isUnchanged(kept *Resource, value []byte) bool {
	if s.digestOnly {
		sum := sha256.Sum256(value)
		return bytes.Equal(kept.Value, sum[:])
	}
	return kept.equalsBytes(value)
}

func (m *stateMachine) warnf(format string, args ...any) {
	m.warnings = append(m.warnings, fmt.Sprintf(format, args...))
}
