package failures

// A Cause is the kind of a failure. Its name, such as "no_endpoints", is the
// same in logs, metrics, JSON and docs/guides/troubleshooting.md.
type Cause uint8

// These are the causes of a failed request or TCP session, in the order in
// which they can occur while it is processed.
const (
	// Unknown is used for a failure that fits no other cause. Failure.Said then
	// holds Envoy's response code details.
	Unknown Cause = iota

	// Failures while receiving the request.

	BadRequest     // the request violates its protocol
	SlowClient     // the request did not arrive in time
	ServerFirst    // server-first protocol on an HTTP port
	UpgradeRefused // the route does not allow the upgrade
	Overload       // the proxy is out of memory

	// Failures in filters.

	TokenRefused         // the JWT is expired or invalid
	TokenKeysMissing     // the JWKS could not be fetched
	AuthorizationService // no usable response from ext_authz
	AuthorizationLimit   // the body is too large for ext_authz
	RateLimited          // a rate limit was exceeded
	RateLimitService     // the rate limit service did not respond
	FaultInjected        // a VirtualService injected a fault

	// Failures while selecting a route and an endpoint.

	NoService        // no service at the address and port
	RefusedConfig    // invalid or unsupported configuration
	NoRoute          // no route rule matches the path
	NoMatch          // method, headers or query do not match
	ConfiguredAnswer // a rule or filter responded directly
	NoDestination    // Service, port or subset does not exist
	NoEndpoints      // the Service has no ready pod
	EmptySubset      // the subset has no ready pod
	EndpointsEjected // every endpoint is not ready, or outlier detection has ejected it
	Dropped          // dropped on purpose (drop_overload)
	CircuitBreaker   // a connection pool limit was reached

	// Failures while connecting to the endpoint.

	NameNotFound        // the endpoint's DNS name does not resolve
	PortClosed          // nothing ever listened on the targetPort
	EndpointDown        // the application stopped listening
	EndpointUnreachable // the endpoint's address does not respond
	EndpointDenied      // the pod's ztunnel denied the waypoint
	TLSName             // certificate name mismatch
	TLSCertificate      // certificate untrusted or not valid now
	TLSHandshake        // any other TLS handshake failure

	// Failures while waiting for or receiving the response.

	RouteTimeout  // the route's timeout expired
	TryTimeout    // every attempt hit the per-try timeout
	IdleTimeout   // no data was sent for too long
	DurationLimit // the maximum duration was exceeded
	NoAnswer      // the client left before the response
	EndpointReset // the endpoint closed without responding
	CutOff        // the response was truncated
	BadAnswer     // the response violates its protocol
	WrongProtocol // not the port's declared protocol
	EndpointError // the application returned an error

	// Failures that can occur at any stage.

	FilterFailed // a plugin, ext_proc or other filter failed

	numCauses
)

// NumCauses is the number of causes. Every valid [Cause] is less than
// NumCauses.
const NumCauses = int(numCauses)

var causeNames = [NumCauses]string{
	Unknown:              "unknown",
	BadRequest:           "bad_request",
	SlowClient:           "slow_client",
	ServerFirst:          "server_first",
	UpgradeRefused:       "upgrade_refused",
	Overload:             "overload",
	TokenRefused:         "token_refused",
	TokenKeysMissing:     "token_keys_missing",
	AuthorizationService: "authorization_service",
	AuthorizationLimit:   "authorization_limit",
	RateLimited:          "rate_limited",
	RateLimitService:     "rate_limit_service",
	FaultInjected:        "fault_injected",
	NoService:            "no_service",
	RefusedConfig:        "refused_config",
	NoRoute:              "no_route",
	NoMatch:              "no_match",
	ConfiguredAnswer:     "configured_answer",
	NoDestination:        "no_destination",
	NoEndpoints:          "no_endpoints",
	EmptySubset:          "empty_subset",
	EndpointsEjected:     "endpoints_ejected",
	Dropped:              "dropped",
	CircuitBreaker:       "circuit_breaker",
	NameNotFound:         "name_not_found",
	PortClosed:           "port_closed",
	EndpointDown:         "endpoint_down",
	EndpointUnreachable:  "endpoint_unreachable",
	EndpointDenied:       "endpoint_denied",
	TLSName:              "tls_name",
	TLSCertificate:       "tls_certificate",
	TLSHandshake:         "tls_handshake",
	RouteTimeout:         "route_timeout",
	TryTimeout:           "try_timeout",
	IdleTimeout:          "idle_timeout",
	DurationLimit:        "duration_limit",
	NoAnswer:             "no_answer",
	EndpointReset:        "endpoint_reset",
	CutOff:               "cut_off",
	BadAnswer:            "bad_answer",
	WrongProtocol:        "wrong_protocol",
	EndpointError:        "endpoint_error",
	FilterFailed:         "filter_failed",
}

// descriptionByFailureCause holds the short description of each cause. The
// descriptions are also the headings in docs/guides/troubleshooting.md.
var descriptionByFailureCause = [NumCauses]string{
	Unknown:              "the request failed for an unknown reason",
	BadRequest:           "the request is invalid",
	SlowClient:           "the client did not send its complete request in time",
	ServerFirst:          "a server-first protocol is used on an HTTP port",
	UpgradeRefused:       "the requested protocol upgrade is not allowed",
	Overload:             "the waypoint is out of memory",
	TokenRefused:         "the JWT is expired or invalid",
	TokenKeysMissing:     "the keys to verify the JWT are not available",
	AuthorizationService: "the external authorization service failed",
	AuthorizationLimit:   "the request body is too large for external authorization",
	RateLimited:          "a rate limit was exceeded",
	RateLimitService:     "the rate limit service failed",
	FaultInjected:        "a VirtualService injected a fault",
	NoService:            "no service is configured for the address and port",
	RefusedConfig:        "the configuration is invalid or unsupported",
	NoRoute:              "no route rule matches the path",
	NoMatch:              "a route rule matches the path, but not the rest of the request",
	ConfiguredAnswer:     "a route rule or filter sent a configured response",
	NoDestination:        "the route refers to a service, port or subset that does not exist",
	NoEndpoints:          "the Service has no ready pods",
	EmptySubset:          "the subset has no ready pods",
	EndpointsEjected:     "no endpoint is ready and healthy",
	Dropped:              "requests are dropped by configuration",
	CircuitBreaker:       "a connection pool limit was reached",
	NameNotFound:         "the endpoint's DNS name does not resolve",
	PortClosed:           "nothing is listening on the targetPort",
	EndpointDown:         "the application is not accepting connections",
	EndpointUnreachable:  "the endpoint is unreachable",
	EndpointDenied:       "the pod's ztunnel denied the waypoint's connection",
	TLSName:              "the endpoint's certificate does not match the expected name",
	TLSCertificate:       "the endpoint's certificate is not trusted",
	TLSHandshake:         "the TLS handshake with the endpoint failed",
	RouteTimeout:         "the endpoint did not respond within the route's timeout",
	TryTimeout:           "every attempt exceeded the per-try timeout",
	IdleTimeout:          "the idle timeout expired",
	DurationLimit:        "the maximum duration was exceeded",
	NoAnswer:             "the client disconnected before the response",
	EndpointReset:        "the endpoint closed the connection without responding",
	CutOff:               "the response was truncated",
	BadAnswer:            "the endpoint's response is not valid HTTP",
	WrongProtocol:        "the application does not use the protocol declared for the port",
	EndpointError:        "the application returned an error",
	FilterFailed:         "a filter failed",
}

// A causeCategory groups failure causes by the phase of request processing in
// which they occur, such as routing or connecting to the endpoint.
type causeCategory uint8

const (
	categoryClient causeCategory = iota
	categoryFilter
	categoryRouting
	categoryEndpointSelection
	categoryUpstreamConnect
	categoryUpstreamResponse
	categoryUnknown
)

func (c Cause) category() causeCategory {
	switch c {
	case BadRequest, SlowClient, ServerFirst, UpgradeRefused, Overload:
		return categoryClient
	case TokenRefused, TokenKeysMissing, AuthorizationService, AuthorizationLimit, RateLimited, RateLimitService,
		FaultInjected, FilterFailed:
		return categoryFilter
	case NoService, RefusedConfig, NoRoute, NoMatch, ConfiguredAnswer:
		return categoryRouting
	case NoDestination, NoEndpoints, EmptySubset, EndpointsEjected, Dropped, CircuitBreaker:
		return categoryEndpointSelection
	case NameNotFound, PortClosed, EndpointDown, EndpointUnreachable, EndpointDenied, TLSName,
		TLSCertificate, TLSHandshake:
		return categoryUpstreamConnect
	case RouteTimeout, TryTimeout, IdleTimeout, DurationLimit, NoAnswer, EndpointReset, CutOff, BadAnswer,
		WrongProtocol, EndpointError:
		return categoryUpstreamResponse
	}
	return categoryUnknown
}

// OfAskedService reports whether a failure with this cause is attributed to the
// service that the client called, rather than to the route's destination. That
// is the case for failures caused by the client or by a filter.
func (c Cause) OfAskedService() bool {
	return c.category() == categoryClient || c.category() == categoryFilter
}

// IsClientError reports whether the cause lies in one client's own request, so
// that the Service may well work for the others.
func (c Cause) IsClientError() bool {
	switch c {
	case BadRequest, SlowClient, UpgradeRefused, TokenRefused, AuthorizationLimit, RateLimited:
		return true
	}
	return false
}

// Title returns a short description of the cause that does not refer to any
// particular request or service.
func (c Cause) Title() string {
	if c >= numCauses {
		c = Unknown
	}
	return descriptionByFailureCause[c]
}

func (c Cause) String() string {
	if c >= numCauses {
		c = Unknown
	}
	return causeNames[c]
}

// MarshalText implements encoding.TextMarshaler, so that a Cause appears in
// JSON as its name.
func (c Cause) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. An unrecognized name, such
// as one from a newer proxy, is decoded as [Unknown].
func (c *Cause) UnmarshalText(b []byte) error {
	*c = Unknown
	for i, name := range causeNames {
		if name == string(b) {
			*c = Cause(i) // i is less than NumCauses
		}
	}
	return nil
}
