package xdsclient

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A responseBeingProcessed holds the state of the xDS response that is being
// processed, between the calls to [stateMachine.receiveResponse] and
// [stateMachine.finishResponse].
type responseBeingProcessed struct {
	subscription *subscription
	response     *discoveryv3.DeltaDiscoveryResponse
	update       *Update
	// resourcesToCache holds the resources that finishResponse will add to the
	// cache: those in update, and the malformed ones. rejected holds the
	// reasons for the malformed ones.
	resourcesToCache []*Resource
	rejected         []Rejection
}

// receiveResponse starts processing the xDS response resp. It returns the
// update for the handler to apply, or nil if nothing has changed. In both cases
// the caller must call finishResponse afterward.
//
// It copies the resource values that it keeps, because their memory is reused
// after it returns. As in Envoy, a response of a type that was not requested on
// this stream is ignored, because the server would treat an ACK as a
// subscription.
func (m *stateMachine) receiveResponse(resp *discoveryv3.DeltaDiscoveryResponse) *Update {
	s := m.subsByType[resp.GetTypeUrl()]
	if s == nil || !s.initialRequestSent {
		m.warnf("ignored a response of type %q, which the client is not subscribed to", resp.GetTypeUrl())
		return nil
	}
	s.stats.Attempts++
	p := &responseBeingProcessed{
		subscription: s,
		response:     resp,
		update: &Update{
			TypeURL:       s.typeURL,
			First:         !s.stats.Received,
			SystemVersion: resp.GetSystemVersionInfo(),
		},
	}
	m.inflightResponse = p
	if m.sanitizeResource != nil {
		for _, r := range resp.GetResources() {
			if got := r.GetResource(); got != nil {
				got.Value = m.sanitizeResource(got.GetTypeUrl(), got.GetValue())
			}
		}
	}

	first, ambiguous := indexResourceNames(resp)
	for i, r := range resp.GetResources() {
		s.stats.Bytes += uint64(len(r.GetResource().GetValue()))
		name := r.GetName()
		if name != "" && !s.isSubscribed(name) {
			continue // unsubscribed while resp was in flight
		}
		if name == "" {
			p.rejected = append(p.rejected, Rejection{
				Name:   fmt.Sprintf("(resource %d)", i),
				Field:  "name",
				Reason: "must not be empty",
			})
			continue
		}
		if first[name] != r {
			continue // an identical or already rejected duplicate
		}
		p.classifyResource(r, ambiguous[name])
	}
	removed := resp.GetRemovedResources()
	if s.wildcard && s.versionsOmitted && !s.gotResponse {
		removed = sortedNames(s.entries)
	}
	alreadyRemoved := make(map[string]bool, len(removed))
	for _, name := range removed {
		e := s.entries[name]
		if e != nil && e.accepted != nil && first[name] == nil && !alreadyRemoved[name] {
			alreadyRemoved[name] = true // report each removal only once
			p.update.Removed = append(p.update.Removed, name)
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
	if len(p.update.Changed) == 0 && len(p.update.Removed) == 0 && !p.update.First {
		return nil
	}
	return p.update
}

// classifyResource compares r, one resource of the xDS response p, with the
// cached version. It records in p whether r is unchanged, changed or malformed.
// ambiguous is normally empty. If the response uses the resource's name
// ambiguously, it holds an error message, and r is rejected with that message.
func (p *responseBeingProcessed) classifyResource(r *discoveryv3.Resource, ambiguous string) {
	s := p.subscription
	e := s.entries[r.GetName()]
	hasAccepted := e != nil && e.accepted != nil
	candidate := func() *Resource {
		res := &Resource{TypeURL: s.typeURL, Name: r.GetName(), Version: r.GetVersion()}
		res.storeSerializedMessage(r.GetResource().GetValue(), e)
		p.resourcesToCache = append(p.resourcesToCache, res)
		return res
	}
	malformed := func(field, reason string) {
		p.rejected = append(p.rejected, candidate().Reject(field, reason))
	}
	got := r.GetResource()
	switch {
	case ambiguous != "":
		malformed("name", ambiguous)
	case r.GetTtl() != nil:
		malformed("ttl",
			"expiring resources are not supported; send the resource without a ttl and remove it explicitly")
	case r.GetResourceName() != nil:
		malformed("resource_name", "dynamic parameters are not supported; use name")
	case got == nil && hasAccepted:
		// A resource without a body is a heartbeat, so the cached version
		// remains valid.
	case got == nil:
		malformed("resource", "missing")
	case got.GetTypeUrl() != s.typeURL:
		malformed("resource.type_url",
			fmt.Sprintf("%q differs from the response's type %q", got.GetTypeUrl(), s.typeURL))
	case hasAccepted && s.matchesCachedResource(e.accepted, got.GetValue()):
		s.stats.Unchanged++
		// Only the version string can differ. If a rejected version has been
		// reverted, its failure is cleared.
		if e.accepted.Version != r.GetVersion() {
			next := *e.accepted // copy, because Resources are immutable
			next.Version = r.GetVersion()
			e.accepted = &next
		}
		e.failure = nil
	default:
		p.update.Changed = append(p.update.Changed, candidate())
	}
}

// indexResourceNames returns the first resource with each name in resp. It also
// returns the names that resp uses ambiguously, each mapped to the reason.
// Envoy would reject such a response entirely.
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

// finishResponse completes the processing of the xDS response last passed to
// receiveResponse, after the application has handled it. It caches the accepted
// resources, records the failures with the time now, and queues an ACK or NACK.
//
// rejected lists the resources that the application rejected. unapplied lists
// errors in resources that it accepted but could apply only in part; see
// [PartialHandler].
func (m *stateMachine) finishResponse(rejected []Rejection, now time.Time, unapplied ...Rejection) {
	p := m.inflightResponse
	if p == nil {
		return
	}
	m.inflightResponse = nil
	s := p.subscription
	rejected = append(p.rejected, rejected...)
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
		s.evictNeverAcceptedResources()
	}
	s.gotResponse = true
	s.stats.Received = true
	for _, r := range p.resourcesToCache {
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
		e.accepted = s.convertResourceForCache(r)
		e.lastUpdated = now
		e.failure = nil
	}
	for _, name := range p.update.Removed {
		delete(s.entries, name)
	}
	for _, name := range p.response.GetRemovedResources() {
		if e := s.entries[name]; e != nil && e.accepted == nil && failures[name] == nil {
			// The resource was never accepted, so the handler need not be
			// notified. This only clears its failure.
			delete(s.entries, name)
		}
	}
	s.stats.LastUpdate = now
	s.lastReply = reply{
		nonce:     p.response.GetNonce(),
		version:   p.response.GetSystemVersionInfo(),
		rejected:  rejected,
		unapplied: unapplied,
	}
	m.queueAckOrNack(s, now)
}

// A reply is the client's verdict on one xDS response. It is an ACK only if
// both lists are empty.
type reply struct {
	nonce, version string
	rejected       []Rejection // resources that were rejected
	unapplied      []Rejection // errors in resources that were only partly applied
}

// reviseReply replies to the last response of typeURL again if unapplied
// differs from what the last reply listed.
func (m *stateMachine) reviseReply(typeURL string, unapplied []Rejection, now time.Time) {
	s := m.subsByType[typeURL]
	if s == nil || !s.gotResponse || slices.Equal(unapplied, s.lastReply.unapplied) {
		return
	}
	if p := m.inflightResponse; p != nil && p.subscription == s {
		return // its reply is yet to be computed
	}
	s.lastReply.unapplied = unapplied
	m.queueAckOrNack(s, now)
}

// queueAckOrNack queues s.lastReply, and updates the counters for the resource
// type of s.
func (m *stateMachine) queueAckOrNack(s *subscription, now time.Time) {
	rejected, unapplied := s.lastReply.rejected, s.lastReply.unapplied
	req := &discoveryv3.DeltaDiscoveryRequest{TypeUrl: s.typeURL, ResponseNonce: s.lastReply.nonce}
	s.stats.Nonce = s.lastReply.nonce
	if len(rejected)+len(unapplied) == 0 {
		s.stats.Accepted++
		s.stats.SystemVersion = s.lastReply.version
		s.stats.LastError = ""
	} else {
		req.ErrorDetail = errorDetail(s.typeURL, slices.Concat(rejected, unapplied))
		if detail := req.ErrorDetail.GetMessage(); detail != s.stats.LastError {
			// The handler has more information about unapplied parts, so only
			// rejections are logged here.
			if len(rejected) > 0 {
				// Log each error once, although istiod resends all listeners
				// with every push.
				m.warnf("%s: rejected: %s", ShortType(s.typeURL), detail)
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

// evictNeverAcceptedResources removes the cache entries of resources that have
// only ever been rejected. After a reconnect, the client does not list such
// resources to the server, so the server would never report their removal. If
// they still exist, the first response on the new stream includes them again.
func (s *subscription) evictNeverAcceptedResources() {
	for name, e := range s.entries {
		if e.accepted == nil {
			delete(s.entries, name)
		}
	}
}

// convertResourceForCache returns the value to store in the client's cache for
// the accepted resource r. That is normally r itself. For resource types listed
// in [Config.DigestOnly], it is a copy in which a SHA-256 digest replaces the
// resource's bytes, to save memory.
func (s *subscription) convertResourceForCache(r *Resource) *Resource {
	if !s.hashesOnly {
		return r
	}
	sum := sha256.Sum256(r.Bytes())
	return &Resource{TypeURL: r.TypeURL, Name: r.Name, Version: r.Version, Value: sum[:]}
}

// matchesCachedResource reports whether the serialized message value equals the
// given cached resource. For a type in [Config.DigestOnly] it compares digests.
func (s *subscription) matchesCachedResource(kept *Resource, value []byte) bool {
	if s.hashesOnly {
		sum := sha256.Sum256(value)
		return bytes.Equal(kept.Value, sum[:])
	}
	return kept.equalsBytes(value)
}

func (m *stateMachine) warnf(format string, args ...any) {
	m.warnings = append(m.warnings, fmt.Sprintf(format, args...))
}
