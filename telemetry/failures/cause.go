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
	BadRequest: "bad_request", SlowClient: "slow_client", ServerFirst: "server_first", UpgradeRefused: "upgrade_refused", Overload: "overload",
	TokenRefused: "token_refused", TokenKeysMissing: "token_keys_missing", AuthorizationService: "authorization_service",
	AuthorizationLimit: "authorization_limit", RateLimited: "rate_limited", RateLimitService: "rate_limit_service", FaultInjected: "fault_injected",
	NoService: "no_service", RefusedConfig: "refused_config", NoRoute: "no_route", NoMatch: "no_match", ConfiguredAnswer: "configured_answer",
	NoDestination: "no_destination", NoEndpoints: "no_endpoints", EmptySubset: "empty_subset", EndpointsEjected: "endpoints_ejected",
	Dropped: "dropped", CircuitBreaker: "circuit_breaker",
	NameNotFound: "name_not_found", PortClosed: "port_closed", EndpointDown: "endpoint_down", EndpointUnreachable: "endpoint_unreachable",
	EndpointDenied: "endpoint_denied", TLSName: "tls_name", TLSCertificate: "tls_certificate", TLSHandshake: "tls_handshake",
	RouteTimeout: "route_timeout", TryTimeout: "try_timeout", IdleTimeout: "idle_timeout", DurationLimit: "duration_limit",
	NoAnswer: "no_answer", EndpointReset: "endpoint_reset", CutOff: "cut_off", BadAnswer: "bad_answer", WrongProtocol: "wrong_protocol", EndpointError: "endpoint_error",
	FilterFailed: "filter_failed",
}

// causeTitles are the headings of docs/guides/troubleshooting.md.
var causeTitles = [NumCauses]string{
	Unknown:              "something else",
	BadRequest:           "the client broke the rules of HTTP",
	SlowClient:           "the client did not send all of its request",
	ServerFirst:          "the client waits for the server to speak first",
	UpgradeRefused:       "the protocol that the client wants to change to is not allowed",
	Overload:             "the waypoint has no memory left",
	TokenRefused:         "a JWT is expired, or not good for another reason",
	TokenKeysMissing:     "there are no keys to verify JWTs with",
	AuthorizationService: "external authorization does not answer",
	AuthorizationLimit:   "the body is longer than external authorization takes",
	RateLimited:          "a rate limit refuses the request",
	RateLimitService:     "the rate limit service does not answer",
	FaultInjected:        "a VirtualService wants the request to fail",
	NoService:            "nothing is configured for the address and port",
	RefusedConfig:        "a part of the configuration cannot be honoured",
	NoRoute:              "no rule is for the path",
	NoMatch:              "a rule is for the path, but not for the rest of the request",
	ConfiguredAnswer:     "the rule answers itself",
	NoDestination:        "the rule leads to a service, port or subset that does not exist",
	NoEndpoints:          "no pod belongs to the Service, or none is ready",
	EmptySubset:          "no pod belongs to the subset",
	EndpointsEjected:     "no endpoint is left to use",
	Dropped:              "requests are refused on purpose",
	CircuitBreaker:       "a limit of the connection pool is reached",
	NameNotFound:         "the endpoint's name does not resolve",
	PortClosed:           "nothing listens on the targetPort",
	EndpointDown:         "the application has stopped",
	EndpointUnreachable:  "the pod's address does not answer",
	EndpointDenied:       "the pod's ztunnel refuses the waypoint",
	TLSName:              "the endpoint's certificate has another name",
	TLSCertificate:       "the endpoint's certificate is not trusted",
	TLSHandshake:         "TLS with the endpoint fails",
	RouteTimeout:         "the endpoint did not answer within the route's timeout",
	TryTimeout:           "no attempt was answered in time",
	IdleTimeout:          "nothing moved for too long",
	DurationLimit:        "it lasted for longer than is allowed",
	NoAnswer:             "the client gave up before there was an answer",
	EndpointReset:        "the endpoint closed the connection instead of an answer",
	CutOff:               "the answer ended in the middle",
	BadAnswer:            "the endpoint's answer is no HTTP",
	WrongProtocol:        "the port's name says another protocol than the application speaks",
	EndpointError:        "the application answered with an error itself",
	FilterFailed:         "a filter has failed",
}

// stage is where on its way a request has failed.
type stage uint8

const (
	atClient stage = iota
	atFilter
	atRule
	atService
	atConnection
	atAnswer
	somewhere
)

func (c Cause) stage() stage {
	switch c {
	case BadRequest, SlowClient, ServerFirst, UpgradeRefused, Overload:
		return atClient
	case TokenRefused, TokenKeysMissing, AuthorizationService, AuthorizationLimit, RateLimited, RateLimitService, FaultInjected, FilterFailed:
		return atFilter
	case NoService, RefusedConfig, NoRoute, NoMatch, ConfiguredAnswer:
		return atRule
	case NoDestination, NoEndpoints, EmptySubset, EndpointsEjected, Dropped, CircuitBreaker:
		return atService
	case NameNotFound, PortClosed, EndpointDown, EndpointUnreachable, EndpointDenied, TLSName, TLSCertificate, TLSHandshake:
		return atConnection
	case RouteTimeout, TryTimeout, IdleTimeout, DurationLimit, NoAnswer, EndpointReset, CutOff, BadAnswer, WrongProtocol, EndpointError:
		return atAnswer
	}
	return somewhere
}

// OfAskedService tells whether the cause lies with the client or with a filter. Both belong to the service that the client asked for, wherever a route leads.
func (c Cause) OfAskedService() bool { return c.stage() == atClient || c.stage() == atFilter }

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
