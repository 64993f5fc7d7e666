package istio

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	httpextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	meshv1alpha1 "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// These are short aliases for the long type names of the MeshConfig API.
type (
	extensionProvider   = meshv1alpha1.MeshConfig_ExtensionProvider
	httpProvider        = meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationHttpProvider
	grpcProvider        = meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationGrpcProvider
	extAuthzRequestBody = meshv1alpha1.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationRequestBody
)

// An extAuthzProvider is a resolved extension provider for external
// authorization over HTTP or gRPC.
type extAuthzProvider struct {
	err error // non-nil if the provider is unusable

	httpConfig    *httpProvider
	grpcConfig    *grpcProvider
	hostname      string
	cluster       string
	statusOnError *typev3.HttpStatus
}

// resolveProviders validates the external authorization providers of t and
// returns them by name. Other kinds of extension providers are ignored.
func resolveProviders(t *Target) map[string]*extAuthzProvider {
	out := map[string]*extAuthzProvider{}
	for _, config := range t.Providers {
		p := &extAuthzProvider{httpConfig: config.GetEnvoyExtAuthzHttp(), grpcConfig: config.GetEnvoyExtAuthzGrpc()}
		var errs []error
		switch {
		case p.httpConfig != nil:
			errs = append(p.resolveService(t, p.httpConfig.GetService(), p.httpConfig.GetPort(),
				p.httpConfig.GetStatusOnError()), validateHTTPProvider(p.httpConfig)...)
		case p.grpcConfig != nil:
			errs = p.resolveService(t, p.grpcConfig.GetService(), p.grpcConfig.GetPort(),
				p.grpcConfig.GetStatusOnError())
		default:
			continue
		}
		if config.GetName() == "" {
			errs = append(errs, errors.New("name is required"))
		} else if t.Version.groupsByProvider() && !isValidProviderName(config.GetName()) {
			errs = append(errs,
				fmt.Errorf("invalid name %q: must have at most 63 lowercase letters, digits and hyphens, and must not start or end with a hyphen",
					config.GetName()))
		}
		if _, err := proto.Marshal(config); err != nil { // a string is not valid UTF-8
			errs = append(errs, err)
		}
		if out[config.GetName()] != nil {
			errs = append(errs, errors.New("duplicate provider name"))
		}
		p.err = errors.Join(errs...)
		out[config.GetName()] = p
	}
	return out
}

// resolveService sets the provider's host name, its cluster, and the status to
// return if a check request fails. It returns all validation errors.
func (p *extAuthzProvider) resolveService(t *Target, service string, port uint32, onError string) (errs []error) {
	if port < 1 || port > 65535 {
		errs = append(errs, fmt.Errorf("invalid port %d: must be between 1 and 65535", port))
	}
	host, err := t.lookupHost(service)
	if err == nil {
		err = validateServiceName(service)
	}
	if err != nil {
		errs = append(errs, err)
	}
	p.hostname = host
	p.cluster = outboundCluster(host, port)
	if onError != "" {
		code, err := strconv.ParseInt(onError, 10, 32)
		if _, known := typev3.StatusCode_name[int32(code)]; err != nil || !known {
			errs = append(errs, fmt.Errorf("statusOnError: %q is not an HTTP status code that Envoy supports", onError))
		}
		p.statusOnError = &typev3.HttpStatus{Code: typev3.StatusCode(code)}
	}
	return errs
}

// outboundCluster returns the name of the Envoy cluster for a port of a
// service.
func outboundCluster(host string, port uint32) string {
	return fmt.Sprintf("outbound|%d||%s", port, host)
}

// lookupHost finds service, which is given as hostname or namespace/hostname,
// in t.Hosts and returns its host name.
func (t *Target) lookupHost(service string) (host string, err error) {
	namespace, host, found := strings.Cut(service, "/")
	if !found {
		namespace = ""
		host = service
	}
	if t.Hosts == nil {
		return host, nil
	}
	namespaces := t.Hosts[host]
	switch {
	case namespace != "" && slices.Contains(namespaces, namespace):
		return host, nil
	case namespace != "" || len(namespaces) == 0:
		return "", fmt.Errorf("service %s not found in the mesh", service)
	case len(namespaces) > 1:
		return "", fmt.Errorf("service %s exists in several namespaces (%s); specify it as NAMESPACE/%[1]s", service,
			strings.Join(namespaces, ", "))
	}
	return host, nil
}

// dnsLabelRegexp matches one label of a host name.
var dnsLabelRegexp = lazyregexp.New(`^[a-zA-Z0-9](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$`)

// validateServiceName returns an error unless service is a host name, an IP
// address, or of the form namespace/hostname.
func validateServiceName(service string) error {
	bad := fmt.Errorf("service: %q must be a hostname or namespace/hostname", service)
	namespace, host, found := strings.Cut(service, "/")
	if !found {
		if _, err := netip.ParseAddr(service); err == nil || isHostname(service) {
			return nil
		}
		return bad
	}
	ns := strings.TrimPrefix(namespace, "~")
	if namespace == "" || (ns != "" && ns != "*" && ns != "." && !dnsLabelRegexp().MatchString(ns)) {
		return bad
	}
	first, rest, ok := strings.Cut(host, ".")
	validFirst := first == "*" || dnsLabelRegexp().MatchString(first)
	if host == "*" || (ok && validFirst && isHostname(rest) && len(host) <= 255) {
		return nil
	}
	return bad
}

func isHostname(s string) bool {
	parts := strings.Split(s, ".")
	if _, err := strconv.Atoi(parts[len(parts)-1]); s == "" || len(s) > 255 || err == nil {
		return false
	}
	for i, p := range parts {
		if !dnsLabelRegexp().MatchString(p) && (p != "" || i < len(parts)-1) {
			return false
		}
	}
	return true
}

func isValidProviderName(s string) bool {
	return len(s) <= 63 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-") == "" &&
		!strings.HasPrefix(s, "-") && !strings.HasSuffix(s, "-")
}

// validateHTTPProvider validates the path prefix and the header lists of an
// HTTP provider.
func validateHTTPProvider(c *httpProvider) (errs []error) {
	if p := c.GetPathPrefix(); p != "" {
		if _, err := url.Parse(p); err != nil || !strings.HasPrefix(p, "/") {
			errs = append(errs, fmt.Errorf("pathPrefix: %q must be a path that starts with /", p))
		}
	}
	for _, l := range []struct {
		name   string
		values []string
	}{
		{"includeRequestHeadersInCheck", c.GetIncludeRequestHeadersInCheck()},
		{"includeHeadersInCheck", legacyHeaders(c)},
		{"headersToDownstreamOnDeny", c.GetHeadersToDownstreamOnDeny()},
		{"headersToDownstreamOnAllow", c.GetHeadersToDownstreamOnAllow()},
		{"headersToUpstreamOnAllow", c.GetHeadersToUpstreamOnAllow()},
	} {
		if slices.Contains(l.values, "*") {
			errs = append(errs, fmt.Errorf("%s: a bare * is not supported; use a header name, optionally with * at the start or end", l.name))
		}
	}
	return errs
}

// legacyHeaders returns includeHeadersInCheck, the deprecated predecessor of
// includeRequestHeadersInCheck. It is used only if the newer field is empty.
func legacyHeaders(c *httpProvider) []string {
	return c.GetIncludeHeadersInCheck() //nolint:staticcheck // deprecated, but istiod still reads it
}

// httpFilterConfig returns the ext_authz configuration for an HTTP filter
// chain. The filter calls the provider if a policy whose key starts with
// policyPrefix matched.
func (p *extAuthzProvider) httpFilterConfig(policyPrefix string) *httpextauthzv3.ExtAuthz {
	out := &httpextauthzv3.ExtAuthz{
		TransportApiVersion:   corev3.ApiVersion_V3,
		StatusOnError:         p.statusOnError,
		FilterEnabledMetadata: newExtAuthzEnabledMatcher(httpRBACFilter, policyPrefix),
	}
	if c := p.grpcConfig; c != nil {
		out.Services = &httpextauthzv3.ExtAuthz_GrpcService{GrpcService: p.grpcService()}
		out.FailureModeAllow = c.GetFailOpen()
		out.WithRequestBody = requestBodyBufferSettings(c.GetIncludeRequestBodyInCheck())
		return out
	}
	c := p.httpConfig
	out.Services = &httpextauthzv3.ExtAuthz_HttpService{HttpService: p.httpService()}
	out.FailureModeAllow = c.GetFailOpen()
	out.WithRequestBody = requestBodyBufferSettings(c.GetIncludeRequestBodyInCheck())
	out.AllowedHeaders = headerNameMatchers(c.GetIncludeRequestHeadersInCheck())
	if out.AllowedHeaders == nil {
		out.AllowedHeaders = headerNameMatchers(legacyHeaders(c))
	}
	return out
}

func (p *extAuthzProvider) httpService() *httpextauthzv3.HttpService {
	c := p.httpConfig
	out := &httpextauthzv3.HttpService{
		PathPrefix: c.GetPathPrefix(),
		ServerUri: &corev3.HttpUri{
			Uri:              "http://" + p.hostname,
			HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: p.cluster},
			Timeout:          timeoutOrDefault(c.GetTimeout()),
		},
	}
	more := c.GetIncludeAdditionalHeadersInCheck()
	for _, name := range slices.Sorted(maps.Keys(more)) {
		if out.AuthorizationRequest == nil {
			out.AuthorizationRequest = &httpextauthzv3.AuthorizationRequest{}
		}
		out.AuthorizationRequest.HeadersToAdd = append(out.AuthorizationRequest.HeadersToAdd,
			&corev3.HeaderValue{Key: name, Value: more[name]})
	}
	r := &httpextauthzv3.AuthorizationResponse{
		AllowedUpstreamHeaders:        headerNameMatchers(c.GetHeadersToUpstreamOnAllow()),
		AllowedClientHeaders:          headerNameMatchers(c.GetHeadersToDownstreamOnDeny()),
		AllowedClientHeadersOnSuccess: headerNameMatchers(c.GetHeadersToDownstreamOnAllow()),
	}
	if r.AllowedUpstreamHeaders != nil || r.AllowedClientHeaders != nil || r.AllowedClientHeadersOnSuccess != nil {
		out.AuthorizationResponse = r
	}
	return out
}

// networkFilterConfig returns the ext_authz configuration for a TCP filter
// chain, or nil if the provider uses HTTP.
func (p *extAuthzProvider) networkFilterConfig(policyPrefix string) *networkextauthzv3.ExtAuthz {
	if p.grpcConfig == nil {
		return nil
	}
	return &networkextauthzv3.ExtAuthz{
		StatPrefix:            tcpStatPrefix,
		FailureModeAllow:      p.grpcConfig.GetFailOpen(),
		TransportApiVersion:   corev3.ApiVersion_V3,
		GrpcService:           p.grpcService(),
		FilterEnabledMetadata: newExtAuthzEnabledMatcher(tcpRBACFilter, policyPrefix),
	}
}

func (p *extAuthzProvider) grpcService() *corev3.GrpcService {
	return &corev3.GrpcService{Timeout: timeoutOrDefault(p.grpcConfig.GetTimeout()),
		TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
			EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: p.cluster, Authority: p.hostname},
		}}
}

// timeoutOrDefault returns the provider timeout d or, if d is nil, istiod's
// default of ten minutes.
func timeoutOrDefault(d *durationpb.Duration) *durationpb.Duration {
	if d == nil {
		return &durationpb.Duration{Seconds: 600}
	}
	return d
}

func requestBodyBufferSettings(b *extAuthzRequestBody) *httpextauthzv3.BufferSettings {
	if b == nil {
		return nil
	}
	return &httpextauthzv3.BufferSettings{
		MaxRequestBytes:     b.GetMaxRequestBytes(),
		AllowPartialMessage: b.GetAllowPartialMessage(),
		PackAsBytes:         b.GetPackAsBytes(),
	}
}

// headerNameMatchers returns case-insensitive matchers for the header names, or
// nil if there are none. A name may have a * at one end.
func headerNameMatchers(names []string) *matcherv3.ListStringMatcher {
	if len(names) == 0 {
		return nil
	}
	out := &matcherv3.ListStringMatcher{}
	for _, n := range names {
		m := wildcardMatcher(n)
		m.IgnoreCase = true
		out.Patterns = append(out.Patterns, m)
	}
	return out
}
