// Package grpcauthz guards a gRPC server with Istio's AuthorizationPolicy, as a waypoint before it would.
//
//	policies, err := policyfile.Watch("policies/")
//	…
//	server := grpc.NewServer(
//		grpc.Creds(credentials.NewTLS(config)),
//		grpc.ChainUnaryInterceptor(grpcauthz.UnaryServerInterceptor(policies)),
//		grpc.ChainStreamInterceptor(grpcauthz.StreamServerInterceptor(policies)),
//	)
//
// Both interceptors are needed: gRPC gives each kind of call to one of them only. A stream is decided about when it opens.
//
// # What a call is to policy
//
// An HTTP request, as on the wire: method POST, path /package.Service/Method, the host that the client dialled, and its metadata as headers. The client's
// identity is the one SPIFFE ID in the certificate that crypto/tls has verified, and its address that of the connection.
//
// # What fails closed
//
// As in package httpauthz: a server without policies refuses all, a client without an identity may be anybody, and a CUSTOM policy that matches refuses. The
// client gets codes.PermissionDenied with "RBAC: access denied"; the reason is logged.
package grpcauthz

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/guard"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// Source has the policies that hold now. An [authz.Chain] is one that never changes; a watcher of package policyfile is one that follows its files. Current
// is called for each call, by many goroutines at once.
type Source interface {
	Current() authz.Chain
}

// Options say how to read calls. The zero value is for a server that clients reach directly. Copies may be used by any number of goroutines at once, and
// so must the functions.
type Options struct {
	// Port is the one that policies know this server by, if it is not the one that clients connect to: that of its Service.
	Port uint16
	// Identity says who the client is: a SPIFFE ID, or "" for nobody. An error refuses the call. Default: the certificate that crypto/tls has verified. It
	// is needed where another library verifies certificates, as go-spiffe does.
	Identity func(context.Context) (string, error)
	// Claims are those of the call's token, which the program has verified; nil for no token. An error refuses the call. Default: no call has a token.
	Claims func(context.Context) (map[string]any, error)
	// Log is told each refusal: a record "request denied" at level Info with the method, host, source, policy and reason. It quotes the call. Default:
	// slog.Default. An allowed call that dry-run policies would deny is logged as
	// "request would be denied by a dry-run policy".
	Log *slog.Logger
}

// UnaryServerInterceptor lets pass the unary calls that the policies allow, with zero [Options].
func UnaryServerInterceptor(source Source) grpc.UnaryServerInterceptor {
	return Options{}.UnaryServerInterceptor(source)
}

// StreamServerInterceptor lets pass the streams that the policies allow, with zero [Options].
func StreamServerInterceptor(source Source) grpc.StreamServerInterceptor {
	return Options{}.StreamServerInterceptor(source)
}

// UnaryServerInterceptor lets pass the unary calls that the policies allow.
func (o Options) UnaryServerInterceptor(source Source) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if err := o.authorize(ctx, source, info.FullMethod); err != nil {
			return nil, err
		}
		return handler(ctx, request)
	}
}

// StreamServerInterceptor lets pass the streams that the policies allow.
func (o Options) StreamServerInterceptor(source Source) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if err := o.authorize(stream.Context(), source, info.FullMethod); err != nil {
			return err
		}
		return handler(server, stream)
	}
}

// Request is a call as policies see it, to decide or to explain with. The context is that of a server's handler or interceptor, and method is its
// FullMethod. An error says why the call has no certain meaning, or what went wrong in Identity or Claims: it is to be refused then.
func (o Options) Request(ctx context.Context, method string) (*authz.Request, error) {
	if !strings.HasPrefix(method, "/") { // gRPC takes it as if it had one, and a rule about the path would not
		return nil, errors.New("the gRPC method does not start with a slash")
	}
	// No service has such a name. A handler of unknown services may pass the call on to a server that reads another one out of it.
	if normal, _, ok := pathnorm.Normalize(method, pathnorm.DecodeAndMergeSlashes); !ok || normal != method ||
		strings.ContainsAny(method, "?#%;") {
		return nil, fmt.Errorf("ambiguous gRPC method %q: another server could interpret it as a different method",
			method)
	}
	lines, _ := metadata.FromIncomingContext(ctx)
	r := &authz.Request{
		HTTP: true, Method: "POST", Scheme: "http", Path: method, PathNormalized: true, Headers: metadataHeaders(lines),
	}
	if hosts := lines[":authority"]; len(hosts) == 1 {
		r.Authority = hosts[0]
	} else {
		return nil, errors.New("the call must have exactly one host (:authority)")
	}
	identity := ""
	if client, ok := peer.FromContext(ctx); ok {
		if info, ok := client.AuthInfo.(credentials.TLSInfo); ok {
			var err error
			if identity, err = guard.VerifiedIdentity(&info.State); err != nil && o.Identity == nil {
				return nil, err
			}
			r.Scheme, r.ServerName = "https", strings.ToLower(info.State.ServerName)
		}
		from := toAddrPort(client.Addr).Addr()
		r.SourceIP, r.DirectRemoteIP, r.RemoteIP = from, from, from
		r.Destination = toAddrPort(client.LocalAddr)
		if o.Port != 0 && r.Destination.IsValid() {
			r.Destination = netip.AddrPortFrom(r.Destination.Addr(), o.Port)
		}
	}
	if o.Identity != nil {
		var err error
		if identity, err = o.Identity(ctx); err != nil {
			return nil, err
		}
		if identity != "" {
			if err := guard.ValidateSPIFFEID(identity); err != nil {
				return nil, err
			}
		}
	}
	guard.SetPeer(r, identity)
	if o.Claims != nil {
		claims, err := o.Claims(ctx)
		if err != nil {
			return nil, err
		}
		if r.Metadata, err = guard.ClaimsMetadata(claims); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// decide returns the error that a refused client gets.
func (o *Options) authorize(ctx context.Context, source Source, method string) error {
	r, err := o.Request(ctx, method)
	verdict := guard.Decision{}
	if err != nil {
		verdict.Reason = err.Error()
	} else {
		var chain authz.Chain
		if source != nil {
			chain = source.Current()
		}
		verdict = guard.Decide(chain, r)
	}
	if verdict.Allowed && !verdict.DryRun {
		return nil
	}
	log := o.Log
	if log == nil {
		log = slog.Default()
	}
	from, host, identity := "", "", ""
	if client, ok := peer.FromContext(ctx); ok && client.Addr != nil {
		from = client.Addr.String()
		if info, ok := client.AuthInfo.(credentials.TLSInfo); ok && o.Identity == nil &&
			guard.HasUnverifiedCert(&info.State) {
			verdict.Reason += " (the client's certificate was not verified by crypto/tls: see Options.Identity)"
		}
	}
	if r != nil {
		host = r.Authority
		if id, ok := r.FilterState.(guard.PeerState); ok {
			identity = string(id)
		}
	}
	log.LogAttrs(ctx, slog.LevelInfo, verdict.Message(), slog.String("request", "POST "+method),
		slog.String("host", host),
		slog.String("source", identity), slog.String("address", from), slog.String("policy", verdict.Policy),
		slog.String("reason", verdict.Reason))
	if verdict.Allowed {
		return nil
	}
	return status.Error(codes.PermissionDenied, guard.DeniedMessage)
}

// address is that of a TCP connection; any other is not known.
func toAddrPort(a net.Addr) netip.AddrPort {
	if a == nil {
		return netip.AddrPort{}
	}
	at, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

// headers are metadata, which has names in lower case, and binary values decoded.
type metadataHeaders metadata.MD

// Header implements authz.Headers.
func (h metadataHeaders) Header(name string, i int) (string, bool) {
	lines := h[name]
	if i >= len(lines) {
		return "", false
	}
	if strings.HasSuffix(name, "-bin") {
		return base64.RawStdEncoding.EncodeToString([]byte(lines[i])), true
	}
	return lines[i], true
}
