package jwtauthn

import (
	"errors"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// A request presents an exchange as a [jwtverify.Request]. It holds only a
// pointer, so that converting it to that interface does not allocate.
type request struct{ x *filter.Exchange }

func (r request) Method() string               { return r.x.Request.Method }
func (r request) Target() string               { return r.x.Request.Path }
func (r request) SetTarget(target string)      { r.x.Request.Path = target }
func (r request) AddHeader(name, value string) { r.x.Request.Fields.Append(name, value) }
func (r request) DelHeader(name string)        { r.x.Request.Fields.DelByName(name) }

func (r request) Header(name string) (string, bool) { return r.x.Request.JoinedHeaderValues(name) }

func (r request) Cookie(name string) (m httpsyntax.Match) {
	m.Value, m.Ambiguous, m.Found = r.x.Request.Cookie(name)
	return m
}

// Accept copies the token to the dynamic metadata.
func (r request) Accept(p *jwtverify.Provider, t *jwtverify.VerifiedToken) {
	if t.Header != nil {
		r.x.Metadata.Set(metadataNamespace, p.HeaderKey, t.Header)
	}
	if t.Payload != nil {
		r.x.Metadata.Set(metadataNamespace, p.PayloadKey, t.Payload)
	}
	if p.ClearRouteCache && (t.Payload != nil || len(t.OutputHeaders) > 0) {
		r.x.ClearRoute()
	}
}

// RecordFailure writes s to the dynamic metadata if p sets
// failed_status_in_metadata.
func (r request) RecordFailure(p *jwtverify.Provider, s jwtverify.Status) {
	if p.FailedStatusKey == "" {
		return
	}
	r.x.Metadata.Set(metadataNamespace, p.FailedStatusKey,
		structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{
			"code":    structpb.NewNumberValue(float64(s)),
			"message": structpb.NewStringValue(s.String()),
		}}))
}

func (r request) Wait(done <-chan struct{}) bool {
	return !errors.Is(callout.WaitUnlessAborted(r.x, done), callout.ErrAborted)
}
