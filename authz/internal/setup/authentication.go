package setup

import (
	"slices"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A TokenRequest holds the parts of an HTTP request that RequestAuthentications read.
type TokenRequest struct {
	Method, Path string
	Headers      Headers // may be nil
	// Token is what the program has verified, or nil.
	Token *Token
	// ClaimsUnknown is true if the program has not looked for a token.
	ClaimsUnknown bool
}

// Headers is authz.Headers.
type Headers interface {
	Header(name string, i int) (value string, ok bool)
}

// A Token holds the claims that were passed to authz.Request.SetClaims.
type Token struct {
	Given map[string]any
	// Converted is Given as JSON values, and Payload is that with the claims split
	// that every rule splits.
	Converted *structpb.Struct
	Payload   *structpb.Value
	Parties   jwtrule.Parties
}

// NewToken returns the token with the given claims.
func NewToken(given map[string]any, converted *structpb.Struct) *Token {
	fields := converted.GetFields()
	return &Token{
		Given:     given,
		Converted: converted,
		Payload:   structpb.NewStructValue(jwtrule.SplitClaims(converted, jwtrule.DefaultSpaceDelimitedClaims())),
		Parties:   jwtrule.PartiesOf(fields["iss"].AsInterface(), fields["aud"].AsInterface()),
	}
}

// Claims implements [ClaimSource].
func (t *Token) Claims() map[string]any { return t.Given }

// A TokenHolder is the metadata that authz.Request.SetClaims creates.
type TokenHolder interface {
	// Token returns nil if the request has no token.
	Token() *Token
}

// A ClaimSource is a verified token.
type ClaimSource interface {
	// Claims returns the claims for a handler, without splitting any.
	Claims() map[string]any
}

// An Authentication is the result of applying the RequestAuthentications of a [Mesh] to a
// request.
type Authentication struct {
	// Status is the HTTP status if the request is rejected for the given Reason, and
	// otherwise 0. Body and Challenge are those of a proxy's response. They are empty if
	// the program has verified the token.
	Status                  int
	Reason, Body, Challenge string

	// AtWaypoint is the request that policies with targetRefs see. AtPod is the one that
	// the other policies and the handler see.
	AtWaypoint, AtPod View
	// WithoutToken is set if only the waypoint's filter has found a token. AtPod then equals
	// AtWaypoint, and this is the request as the pod's filter leaves it. The policies without
	// targetRefs must allow both. A ban thus keeps applying to the token that the handler
	// gets, and that token cannot stand in for the one that the pod's rules ask for.
	WithoutToken *View

	mesh *Mesh
	next *Authentication // of another mesh
}

// A View describes a request behind a JWT filter.
type View struct {
	// Token and Payload, its claims as policies see them, are nil without a token.
	Token   ClaimSource
	Payload *structpb.Value
	// ClaimsUnknown is true if nothing has looked for a token.
	ClaimsUnknown bool

	// Removed lists the headers of the client that are removed. Added holds the lines
	// that replace them, as alternating names and values. All names are lowercase.
	Removed, Added []string
	// If QueryChanged is true, Query replaces the request's query. It starts with "?"
	// unless it is empty.
	Query        string
	QueryChanged bool
}

// Header returns the i-th value of the named header, for a request that was sent with the
// given headers, which may be nil.
func (v *View) Header(sent Headers, name string, i int) (string, bool) {
	if sent != nil && !slices.Contains(v.Removed, name) {
		return sent.Header(name, i)
	}
	for k := 0; k < len(v.Added); k += 2 {
		if v.Added[k] != name {
			continue
		}
		if i == 0 {
			return v.Added[k+1], true
		}
		i--
	}
	return "", false
}

// Authentications holds the results for one request, so that it is authenticated only once.
// A struct that embeds it under an unexported alias gains no exported fields or methods.
type Authentications struct{ first *Authentication }

func (l *Authentications) authentications() *Authentications { return l }

type authenticated interface{ authentications() *Authentications }

// AuthenticationOf returns the result for mesh that r holds, or nil.
func AuthenticationOf(r authenticated, mesh *Mesh) *Authentication {
	a := r.authentications().first
	for a != nil && a.mesh != mesh {
		a = a.next
	}
	return a
}

// AddAuthentication makes a the result for mesh in r, and in later copies of r.
func AddAuthentication(r authenticated, mesh *Mesh, a *Authentication) {
	l := r.authentications()
	a.mesh = mesh
	a.next = l.first
	l.first = a
}

// HasSecondView reports whether one of the results in r has a WithoutToken.
func HasSecondView(r authenticated) bool {
	for a := r.authentications().first; a != nil; a = a.next {
		if a.WithoutToken != nil {
			return true
		}
	}
	return false
}

// UseSecondView makes the policies without targetRefs see r as WithoutToken says. It does
// not affect earlier copies of r.
func UseSecondView(r authenticated) {
	l := r.authentications()
	results := l.first
	l.first = nil
	for a := results; a != nil; a = a.next {
		second := *a
		if a.WithoutToken != nil {
			second.AtPod = *a.WithoutToken
		}
		AddAuthentication(r, a.mesh, &second)
	}
}

// CopyAuthentications gives to the results of from.
func CopyAuthentications(to, from authenticated) { *to.authentications() = *from.authentications() }

// CallerKey is the context key of a *[Caller].
type CallerKey struct{}

// A Caller holds what authz.CallerFromContext needs. That function does the work, so
// that a handler which never calls it pays nothing.
type Caller struct {
	// Identity is the authz.FilterState of the request. It may be nil.
	Identity interface {
		FilterState(key string) (string, bool)
	}
	TrustDomain string      // as in [Settings]
	Token       ClaimSource // may be nil
}
