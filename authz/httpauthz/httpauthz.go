// Package httpauthz guards a net/http server with Istio's AuthorizationPolicy, as a waypoint before it would.
//
//	policies, err := policyfile.Watch("policies/")
//	…
//	handler := httpauthz.Middleware(mux, policies)
//
// [Middleware] is for servers that are reached directly: who the client is comes from its TLS certificate. [Options] says more: proxies whose
// x-forwarded-for counts, the claims of a token that the program has verified, where the client's identity comes from otherwise.
// [Options.Request] is the adapter alone: a request as policies see it, to decide or to explain with.
//
// # What a request is to policy
//
// The path is normalised as the mesh does (package pathnorm), and the next handler gets it so. It may still read it in several ways: escaped or decoded,
// cleaned, with slashes merged, decoded twice. A DENY goes by all of them, in every spelling: one of /café holds for /caf%C3%A9, one of /admin for /admin/
// and for /x%2F..%2Fadmin. An ALLOW goes by the path as the mesh has it, and a reading that leads elsewhere, as /a%2Fb to /a/b, has to be allowed, too. A mesh
// decides by its one reading, and may let /a%2Fadmin pass where /a/admin is denied.
//
// An offer to go on in a protocol that has requests of its own (Upgrade: h2c) does not reach the next handler: the request is answered over HTTP/1.1.
//
// The host is [http.Request.Host]. Identity is the one SPIFFE ID in the certificate that crypto/tls has verified; no header is believed about it. The
// address is that of the connection, unless a proxy named in Options.TrustedProxies says another one. The port is the one that the client has connected
// to.
//
// # What fails closed
//
// Everything that is not certain. A server without policies refuses all. A client without an identity may be anybody: no rule that asks for an
// identity, or excludes one, lets it in, and every DENY by identity keeps it out. (A waypoint has no such clients.) Requests that two parties may read in
// two ways are refused with 400. A policy with action CUSTOM that matches refuses, since nobody asks its provider here.
//
// The client learns nothing but "RBAC: access denied", with status 403. The reason is logged.
package httpauthz

import (
	"log/slog"
	"net/http"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/guard"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// Source has the policies that hold now. An [authz.Chain] is one that never changes; a watcher of package policyfile is one that follows its files. Current
// is called for each request, by many goroutines at once.
type Source interface {
	Current() authz.Chain
}

// Options say how to read requests. The zero value is for a server that clients reach directly. Copies may be used by any number of goroutines at
// once, and so must the functions.
type Options struct {
	// Paths is the mesh's pathNormalization. The zero value is its default, pathnorm.Base.
	Paths pathnorm.Options
	// TrustedProxies are the addresses of proxies before this server, whose x-forwarded-for is believed. Default: none is.
	TrustedProxies []netip.Prefix
	// Port is the one that policies know this server by, if it is not the one that clients connect to: that of its Service.
	Port uint16
	// Identity says who the client is: a SPIFFE ID, or "" for nobody. An error refuses the request. Default: the certificate that crypto/tls has
	// verified. It is needed where another library verifies certificates, as go-spiffe does, or where a proxy that can be trusted names the client.
	Identity func(*http.Request) (string, error)
	// Claims are those of the request's token, which the program has verified; nil for no token. An error refuses the request. Default: no request has
	// a token, and policies about requestPrincipals and request.auth do not match.
	Claims func(*http.Request) (map[string]any, error)
	// Log is told each refusal: a record "request denied" at level Info with the method, path, host, source, policy and reason. It quotes the request.
	// An allowed request that dry-run policies would deny is logged as "request would
	// be denied by a dry-run policy". Default: slog.Default.
	Log *slog.Logger
}

// Middleware lets pass to next what the policies allow, with zero [Options].
func Middleware(next http.Handler, source Source) http.Handler {
	return Options{}.Middleware(next, source)
}

// Middleware lets pass to next what the policies allow. Everything else is answered here, with 403, or with 400 if the request has no certain meaning.
func (o Options) Middleware(next http.Handler, source Source) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		read, err := o.parseRequest(r)
		if err != nil {
			o.sendDenial(w, r, err.status, guard.Decision{Reason: err.Error()})
			return
		}
		var chain authz.Chain
		if source != nil {
			chain = source.Current()
		}
		v := guard.Decide(chain, read.requestsToAuthorize()...)
		if v.DryRun {
			o.logDenial(r, v)
		}
		if !v.Allowed {
			if o.Identity == nil && guard.HasUnverifiedCert(r.TLS) {
				v.Reason += " (the client's certificate was not verified by crypto/tls: see Options.Identity)"
			}
			o.sendDenial(w, r, http.StatusForbidden, v)
			return
		}
		next.ServeHTTP(w, read.forwardRequest)
	})
}

// Request is a request as policies see it. An error says why it has no certain meaning, or what went wrong in Identity or Claims: it is to be
// refused then. The result shares the request's memory.
//
// It does not say of a path that leads elsewhere in another reading, as /a%2Fb to /a/b, that policy has to allow both, which [Options.Middleware] asks
// for. And r keeps the path that it has.
func (o Options) Request(r *http.Request) (*authz.Request, error) {
	read, err := o.parseRequest(r)
	if err != nil {
		return nil, err
	}
	return read.attributes, nil
}

func (o *Options) logDenial(r *http.Request, v guard.Decision) {
	log := o.Log
	if log == nil {
		log = slog.Default()
	}
	source, _ := o.clientIdentity(r) // what is wrong with it is the reason
	log.LogAttrs(r.Context(), slog.LevelInfo, v.Message(), slog.String("request", r.Method+" "+r.URL.EscapedPath()),
		slog.String("host", r.Host),
		slog.String("source", source), slog.String("address", r.RemoteAddr), slog.String("policy", v.Policy),
		slog.String("reason", v.Reason))
}

func (o *Options) sendDenial(w http.ResponseWriter, r *http.Request, status int, v guard.Decision) {
	o.logDenial(r, v)
	text := guard.DeniedMessage
	if status == http.StatusBadRequest {
		text = http.StatusText(status)
	}
	http.Error(w, text, status)
}
