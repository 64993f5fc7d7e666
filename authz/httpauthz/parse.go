package httpauthz

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/textproto"
	"net/url"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/guard"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// problem is why a request is refused before any policy is asked.
type requestError struct {
	status  int
	message string
}

func (p *requestError) Error() string { return p.message }

func badRequestf(format string, args ...any) *requestError {
	return &requestError{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

// reading is a request that has been understood.
type parsedRequest struct {
	attributes     *authz.Request // what policies are asked about
	otherTargets   []string       // other targets that policy has to allow as well: see readings
	forwardRequest *http.Request  // what the next handler gets
}

// questions are all that policy has to allow.
func (r *parsedRequest) requestsToAuthorize() []*authz.Request {
	all := []*authz.Request{r.attributes}
	for _, target := range r.otherTargets {
		other := *r.attributes
		other.Path, other.OtherPaths = target, nil
		all = append(all, &other)
	}
	return all
}

func (o *Options) parseRequest(r *http.Request) (*parsedRequest, *requestError) {
	if err := checkHost(r); err != nil {
		return nil, err
	}
	r = stripUnsafeUpgrades(r)
	out := &parsedRequest{forwardRequest: r, attributes: &authz.Request{
		HTTP: true, Method: r.Method, Scheme: "http", Authority: r.Host, PathNormalized: true,
		Headers: httpHeaders(r.Header), Destination: o.destination(r),
	}}
	if err := o.parseTarget(r, out); err != nil {
		return nil, err
	}
	if r.TLS != nil {
		out.attributes.Scheme, out.attributes.ServerName = "https", strings.ToLower(r.TLS.ServerName)
	}
	o.setClientAddresses(r, out.attributes)
	identity, callbackErr := o.clientIdentity(r)
	if callbackErr != nil {
		return nil, &requestError{http.StatusForbidden, callbackErr.Error()}
	}
	guard.SetPeer(out.attributes, identity)
	if o.Claims != nil {
		claims, callbackErr := o.Claims(r)
		if callbackErr == nil {
			out.attributes.Metadata, callbackErr = guard.ClaimsMetadata(claims)
		}
		if callbackErr != nil {
			return nil, &requestError{http.StatusForbidden, callbackErr.Error()}
		}
	}
	return out, nil
}

// checkHost wants one host. HTTP/2 has it in :authority, and net/http then leaves a header of this name to handlers, which may believe it.
func checkHost(r *http.Request) *requestError {
	if r.Host == "" {
		return badRequestf("the request has no host")
	}
	if strings.ContainsAny(r.Host, "/\\@?#, \t") {
		return badRequestf("invalid host %q", r.Host)
	}
	for _, other := range r.Header["Host"] {
		if other != r.Host {
			return badRequestf("the request has conflicting hosts %q and %q", r.Host, other)
		}
	}
	return nil
}

// path reads the request's target. Where what policies see of it is not what the client sent, the next handler gets that too.
func (o *Options) parseTarget(r *http.Request, out *parsedRequest) *requestError {
	u := r.URL
	if u == nil || u.Opaque != "" || u.User != nil {
		return badRequestf("the request target is not a path")
	}
	if r.Method == http.MethodConnect && u.Path == "" {
		return nil // the target is a host
	}
	// "#" begins no fragment for net/http, and one for most others.
	if strings.Contains(u.RawPath, "#") || strings.Contains(u.RawQuery, "#") || u.Fragment != "" {
		return badRequestf("the request target contains a fragment (#)")
	}
	sent := u.EscapedPath()
	if sent == "" {
		sent = "/"
	}
	if sent[0] != '/' && (sent != "*" || r.Method != http.MethodOptions) {
		return badRequestf("the path %q does not start with a slash", sent)
	}
	query := ""
	if u.RawQuery != "" || u.ForceQuery {
		query = "?" + u.RawQuery
	}
	paths := o.Paths
	if paths == pathnorm.None {
		paths = pathnorm.Base
	}
	path, _, ok := pathnorm.Normalize(sent, paths)
	if !ok {
		return badRequestf("the path %q contains a NUL byte", sent)
	}
	if path != "*" {
		others, ok := interpretPath(path)
		if !ok {
			return badRequestf("the path is ambiguous and cannot be checked because it contains a NUL byte or is "+
				"longer than %d bytes", maxAmbiguousPathLength)
		}
		for _, resolved := range others.resolvedPaths {
			out.otherTargets = append(out.otherTargets, resolved+query)
		}
		out.attributes.OtherPaths = others.spellings
	}
	if path != u.EscapedPath() || u.Host != "" || u.Scheme != "" {
		forward, err := withPath(r, path, query)
		if err != nil {
			return err
		}
		out.forwardRequest = forward
	}
	out.attributes.Path = path + query
	return nil
}

// rewritten is the request with another path, in the form in which most clients send it: without scheme and host.
func withPath(r *http.Request, path, query string) (*http.Request, *requestError) {
	u, err := url.ParseRequestURI(path + query)
	if err != nil {
		return nil, badRequestf("cannot parse the path %q: %v", path, err)
	}
	out := *r
	out.URL, out.RequestURI = u, path+query
	return &out, nil
}

// destination is what the client has connected to.
func (o *Options) destination(r *http.Request) netip.AddrPort {
	local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if !ok {
		return netip.AddrPort{}
	}
	at, err := netip.ParseAddrPort(local.String())
	if err != nil {
		return netip.AddrPort{}
	}
	port := at.Port()
	if o.Port != 0 {
		port = o.Port
	}
	return netip.AddrPortFrom(at.Addr().Unmap(), port)
}

// addresses are who has connected and, where a trusted proxy says so, for whom.
func (o *Options) setClientAddresses(r *http.Request, into *authz.Request) {
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return // a Unix socket: not known, which denies
	}
	direct := peer.Addr().Unmap()
	into.SourceIP, into.DirectRemoteIP = direct, direct
	trusted := func(a netip.Addr) bool {
		return slices.ContainsFunc(o.TrustedProxies, func(p netip.Prefix) bool {
			return p.Contains(a.Unmap().WithZone(""))
		})
	}
	client, err := guard.ClientAddress(direct, r.Header["X-Forwarded-For"], trusted)
	if err != nil {
		return
	}
	into.RemoteIP = client
	if client != direct {
		into.AlsoRemoteIP = direct
	}
}

func (o *Options) clientIdentity(r *http.Request) (string, error) {
	if o.Identity == nil {
		return guard.VerifiedIdentity(r.TLS)
	}
	id, err := o.Identity(r)
	if err != nil || id == "" {
		return "", err
	}
	return id, guard.ValidateSPIFFEID(id)
}

// headers are those of net/http, which keeps them by their canonical names.
type httpHeaders http.Header

// Header implements authz.Headers.
func (h httpHeaders) Header(name string, i int) (string, bool) {
	if lines := h[textproto.CanonicalMIMEHeaderKey(name)]; i < len(lines) {
		return lines[i], true
	}
	return "", false
}
