package failures

// Cause is the kind of a failure. Its text, such as "no_endpoints", is the same in logs, metrics, JSON and docs/guides/troubleshooting.md.
type Cause uint8

// The causes, in the order in which a request meets them.
const (
	// Unknown is for what has no cause of its own; Failure.Said has Envoy's response code details.
	Unknown Cause = iota

	// What came from the client.

	BadRequest     // it broke the rules of its protocol
	SlowClient     // it did not come whole in time
	ServerFirst    // it waits for the server to speak first, on a port of HTTP
	UpgradeRefused // it asks for a protocol that the route does not allow
	Overload       // the proxy has no memory left for it

	// What filters say.

	TokenRefused         // a JWT is expired, or not good for another reason
	TokenKeysMissing     // the keys that JWTs are verified with could not be fetched
	AuthorizationService // external authorization gave no answer that can be obeyed
	AuthorizationLimit   // the body is longer than what external authorization takes
	RateLimited          // there were too many requests
	RateLimitService     // the rate limit service gave no answer
	FaultInjected        // a VirtualService wants it to fail

	// Where it was to go.

	NoService        // nothing is configured for the address and port
	RefusedConfig    // a part of the configuration cannot be honoured
	NoRoute          // no rule is for its path
	NoMatch          // a rule is, but not for its method, headers or query parameters
	ConfiguredAnswer // the rule that matches answers itself
	NoDestination    // the rule leads to a Service, port or subset that is not there
	NoEndpoints      // the Service has no ready pod
	EmptySubset      // the subset has none
	EndpointsEjected // outlier detection has taken all of them out
	Dropped          // a share of the requests is refused on purpose
	CircuitBreaker   // a limit of a connection pool is reached

	// The way to the endpoint.

	NameNotFound        // DNS does not know the endpoint's name
	PortClosed          // nothing has ever listened on the targetPort
	EndpointDown        // the application has stopped to accept connections
	EndpointUnreachable // the endpoint's address does not answer
	EndpointDenied      // the endpoint's ztunnel does not let this waypoint in
	TLSName             // the endpoint's certificate has another name
	TLSCertificate      // it is not trusted, or not valid now
	TLSHandshake        // TLS with the endpoint failed otherwise

	// The answer.

	RouteTimeout  // it took longer than the route allows
	TryTimeout    // each attempt took longer than the retry policy allows
	IdleTimeout   // nothing moved for too long
	DurationLimit // the request or connection lasted for too long
	NoAnswer      // the client gave up before there was one
	EndpointReset // the endpoint ended the connection instead
	CutOff        // it ended before its end
	BadAnswer     // it broke the rules of its protocol
	WrongProtocol // it is in another protocol than the port's name says
	EndpointError // the application itself answered with an error

	// At any time.

	FilterFailed // a plugin, an external processor or another filter could not do its work

	numCauses
)

// NumCauses is how many there are: each is less.
const NumCauses = int(numCauses)

var causeNames = [NumCauses]string{
	Unknown:    "unknown",
	BadRequest: "bad_request", SlowClient: "slow_client", ServerFirst: "server_first",
	UpgradeRefused: "upgrade_refused", Overload: "overload",
	TokenRefused: "token_refused", TokenKeysMissing: "token_keys_missing",
	AuthorizationService: "authorization_service",
	AuthorizationLimit:   "authorization_limit", RateLimited: "rate_limited", RateLimitService: "rate_limit_service",
	FaultInjected: "fault_injected",
	NoService:     "no_service", RefusedConfig: "refused_config", NoRoute: "no_route", NoMatch: "no_match",
	ConfiguredAnswer: "configured_answer",
	NoDestination:    "no_destination", NoEndpoints: "no_endpoints", EmptySubset: "empty_subset",
	EndpointsEjected: "endpoints_ejected",
	Dropped:          "dropped", CircuitBreaker: "circuit_breaker",
	NameNotFound: "name_not_found", PortClosed: "port_closed", EndpointDown: "endpoint_down",
	EndpointUnreachable: "endpoint_unreachable",
	EndpointDenied:      "endpoint_denied", TLSName: "tls_name", TLSCertificate: "tls_certificate",
	TLSHandshake: "tls_handshake",
	RouteTimeout: "route_timeout", TryTimeout: "try_timeout", IdleTimeout: "idle_timeout",
	DurationLimit: "duration_limit",
	NoAnswer:      "no_answer", EndpointReset: "endpoint_reset", CutOff: "cut_off", BadAnswer: "bad_answer",
	WrongProtocol: "wrong_protocol", EndpointError: "endpoint_error",
	FilterFailed: "filter_failed",
}

// causeTitles are the headings of docs/guides/troubleshooting.md.
var causeTitles = [NumCauses]string{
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
	EndpointsEjected:     "all endpoints are ejected or unhealthy",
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

// stage is where on its way a request has failed.
type failureStage uint8

const (
	stageClient failureStage = iota
	stageFilter
	stageRoute
	stageService
	stageConnect
	stageResponse
	stageUnknown
)

func (c Cause) stage() failureStage {
	switch c {
	case BadRequest, SlowClient, ServerFirst, UpgradeRefused, Overload:
		return stageClient
	case TokenRefused, TokenKeysMissing, AuthorizationService, AuthorizationLimit, RateLimited, RateLimitService,
		FaultInjected, FilterFailed:
		return stageFilter
	case NoService, RefusedConfig, NoRoute, NoMatch, ConfiguredAnswer:
		return stageRoute
	case NoDestination, NoEndpoints, EmptySubset, EndpointsEjected, Dropped, CircuitBreaker:
		return stageService
	case NameNotFound, PortClosed, EndpointDown, EndpointUnreachable, EndpointDenied, TLSName,
		TLSCertificate, TLSHandshake:
		return stageConnect
	case RouteTimeout, TryTimeout, IdleTimeout, DurationLimit, NoAnswer, EndpointReset, CutOff, BadAnswer,
		WrongProtocol, EndpointError:
		return stageResponse
	}
	return stageUnknown
}

// OfAskedService tells whether the cause lies with the client or with a filter. Both belong to the service that the client asked for, wherever a route leads.
func (c Cause) OfAskedService() bool { return c.stage() == stageClient || c.stage() == stageFilter }

// Title says in a few words what the cause is, whatever it befalls.
func (c Cause) Title() string {
	if c >= numCauses {
		c = Unknown
	}
	return causeTitles[c]
}

func (c Cause) String() string {
	if c >= numCauses {
		c = Unknown
	}
	return causeNames[c]
}

// MarshalText implements encoding.TextMarshaler: JSON has the name.
func (c Cause) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. A name that is not known, such as that of a newer proxy, is Unknown.
func (c *Cause) UnmarshalText(b []byte) error {
	*c = Unknown
	for i, name := range causeNames {
		if name == string(b) {
			*c = Cause(i) //nolint:gosec // less than NumCauses
		}
	}
	return nil
}
