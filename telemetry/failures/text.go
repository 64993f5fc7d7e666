package failures

import (
	"strconv"
	"strings"
	"time"
)

// Reason says in a sentence what went wrong.
func (f *Failure) Reason() string {
	reason, _ := f.text()
	return reason
}

// LookAt says what to look at, and what to change if it is wrong.
func (f *Failure) LookAt() string {
	_, lookAt := f.text()
	return lookAt
}

// text is what the log, spans and pages say. docs/guides/troubleshooting.md explains it, and tests compare the two.
func (f *Failure) text() (reason, lookAt string) {
	switch f.Cause.stage() {
	case atClient:
		return f.ofClient()
	case atFilter:
		return f.ofFilter()
	case atRule:
		return f.ofRule()
	case atService:
		return f.ofService()
	case atConnection:
		return f.ofConnection()
	case atAnswer:
		return f.ofAnswer()
	}
	return "the waypoint answered itself: " + f.said("it does not say why"), "the response code details in the access log"
}

func (f *Failure) ofClient() (reason, lookAt string) {
	switch f.Cause {
	case BadRequest:
		return "the waypoint does not take the request: " + f.said("it breaks the rules of HTTP"), "the client, and proxies between it and the waypoint"
	case SlowClient:
		return "the client did not send its whole request" + f.within(), "the client, and its way to the waypoint; " + f.or("the timeout", f.Setting) + f.where()
	case ServerFirst:
		return "the server of " + f.Service.String() + " speaks first, and the port counts as HTTP, where clients do: both wait for each other",
			f.portName() + ": it has to be declared as tcp"
	case UpgradeRefused:
		return f.Service.String() + " does not allow the protocol that the client wants to change to: " + f.said("CONNECT"),
			"the client; for a WebSocket, whether the port of " + f.Service.name() + " is declared as HTTP"
	}
	return "the waypoint has no memory left for the request", "the memory limit of the waypoint's pod, and how many replicas there are"
}

func (f *Failure) ofFilter() (reason, lookAt string) {
	authentication := "the RequestAuthentication for " + f.Service.name()
	switch f.Cause {
	case TokenRefused:
		return "the request's token is refused: " + f.said("it is not valid"),
			"the client: it needs a valid token, and a new one before that expires; issuer, audiences and keys in " + authentication
	case TokenKeysMissing:
		return "the token cannot be verified, because there are no keys for it: " + f.said("no answer"),
			"the server of the keys, which jwksUri in " + authentication + " names, or the issuer itself if there is no jwksUri: does it run, and can whoever fetches them reach it?"
	case AuthorizationService:
		return "the authorization service gave no answer that can be obeyed: " + f.said("no answer"),
			"the service that the CUSTOM policy's provider names (extensionProviders in MeshConfig): does it run, does its port fit, and is the provider's timeout long enough?"
	case AuthorizationLimit:
		return "the request's body is longer than the " + f.said("few") + " bytes of it that the authorization service is sent",
			"the client; includeRequestBodyInCheck of the provider that the CUSTOM policy names (extensionProviders in MeshConfig): maxRequestBytes, or allowPartialMessage, which sends the beginning of longer ones"
	case RateLimited:
		return "there are more requests to " + f.Service.String() + " than the rate limit allows",
			"who asks so often (source); the EnvoyFilter that sets the limit"
	case RateLimitService:
		return "the rate limit service gave no answer", "the service that the EnvoyFilter with the rate limit names: does it run?"
	case FilterFailed:
		return f.said("a filter has failed"), "the WasmPlugin, TrafficExtension or EnvoyFilter that attaches it to " + f.Service.name() + "; the waypoint's log"
	}
	return f.or("a rule", f.rule()) + " makes requests fail on purpose", "fault in " + f.or("the VirtualService", f.rule())
}

func (f *Failure) ofRule() (reason, lookAt string) {
	switch f.Cause {
	case NoService:
		if len(f.Has) > 0 {
			return f.Service.name() + " has no port " + strconv.Itoa(int(f.Service.Port)) + " here; it has " + list(f.Has),
				"the port that the client uses, and ports in " + f.Service.name()
		}
		return "the waypoint has no service at " + f.said("this address"),
			"does the Service, or its namespace, have the label istio.io/use-waypoint with this waypoint's name? Is the waypoint for services, for workloads or for all (istio.io/waypoint-for)?"
	case RefusedConfig:
		return "the waypoint cannot honour the configuration of " + f.Service.String() + ": " + f.said("it does not say why"),
			"the object that sets this, often an EnvoyFilter, a DestinationRule or a VirtualService; /census on the waypoint's admin port (15000) names all such parts"
	case NoRoute:
		if f.Rule.Name == "" {
			return "no rule for " + f.Service.String() + " matches the request", "VirtualServices and HTTPRoutes for " + f.Service.name()
		}
		return "no rule of " + f.rules() + " is for the request's path; there are rules for " + list(f.Has),
			"the path that the client asks for; match in " + f.rules() + ": a last rule without match would take all that is left"
	case NoMatch:
		return "a rule of " + f.or("the route", f.rule()) + " is for the request's path, but not for its method, headers or query parameters",
			"match in " + f.or("the route", f.rule()) + ", and what the client sends"
	}
	if f.Rule.Kind != virtualService && f.Rule.Kind != "" && f.Status == 500 {
		return f.or("the rule", f.rule()) + " has no backend for the request", "backendRefs in " + f.or("the route", f.rule()) + ", and their weights"
	}
	if f.Said != "" { // a filter, which says so
		return "the request was answered on its way: " + f.Said, "the WasmPlugin, TrafficExtension or EnvoyFilter that adds it, and its log lines"
	}
	return f.or("the rule that matches", f.rule()) + " answers with status " + strconv.Itoa(f.Status) + " itself", "directResponse in " + f.or("the rule", f.rule())
}

func (f *Failure) ofService() (reason, lookAt string) {
	service, subset, pool := f.Service.String(), "subset "+f.Subset+" of "+f.Service.name(), f.pool()
	switch f.Cause {
	case NoDestination:
		by := f.or("its rule", f.rule())
		if f.Subset != "" {
			return by + " sends the request to " + subset + ", which no DestinationRule defines",
				"subsets in " + pool + ": is " + f.Subset + " there, and spelled the same way in " + by + "?"
		}
		if f.Service.Host == "" {
			return by + " sends the request to a backend that does not exist", "the names, namespaces and ports of the backends in " + by
		}
		return by + " sends the request to " + service + ", and there is no such service, or it has no such port",
			"the name, namespace and port of the destination in " + by
	case NoEndpoints:
		return service + " has no endpoint: its selector matches no pod, or none of these is ready",
			"selector of " + f.Service.name() + " and the labels of the pods; are the pods ready? If targetPort is a name, is it that of a port of the pods?"
	case EmptySubset:
		return subset + " has no endpoint: no ready pod has the labels that the DestinationRule gives it",
			"labels of subset " + f.Subset + " in " + pool + ", and the labels of the pods"
	case EndpointsEjected:
		return service + " has no endpoint that is used: " + strconv.Itoa(f.Endpoints) + " failed too often, or shut down",
			"the log of these pods; outlierDetection in " + pool
	case Dropped:
		return "a share of the requests to " + service + " is refused on purpose (drop_overload)", "who sends that to the waypoint: istiod does not by itself"
	}
	return service + " has reached " + f.or("a limit", f.Setting) + f.atMost() + " in the waypoint", "why requests take so long there; " + f.or("connectionPool", f.Setting) + " in " + pool
}

func (f *Failure) ofConnection() (reason, lookAt string) {
	service, endpoint, port := f.Service.String(), f.Endpoint.String(), strconv.Itoa(int(f.Endpoint.Address.Port()))
	log := "the log of " + f.Endpoint.name()
	rule := f.pool()
	switch f.Cause {
	case NameNotFound:
		return "the name of the endpoint cannot be resolved: " + f.said("DNS has no answer"), "the host in the ServiceEntry, and the DNS server of the waypoint's pod"
	case PortClosed:
		return "nothing listens on port " + port + " of " + endpoint + ", the targetPort of " + service,
			"targetPort in " + f.Service.name() + ": is " + port + " the port on which the container listens? If so, does the application run, on all addresses and not on 127.0.0.1 alone?"
	case EndpointDown:
		if f.Seen.IsZero() {
			return endpoint + " accepts no connection on port " + port + ", unlike other endpoints of " + service, log + ": does its application run?"
		}
		return endpoint + " no longer accepts connections on port " + port + ", the targetPort of " + service,
			log + ", and its restarts: has the application ended?"
	case EndpointUnreachable:
		return endpoint + " of " + service + " cannot be reached" + f.within() + ": " + f.said("no answer"),
			"does " + f.Endpoint.name() + " still exist, and its node? Does a NetworkPolicy keep the waypoint from it (port 15008 for pods of the mesh)?"
	case EndpointDenied:
		return "the ztunnel of " + endpoint + " does not let the waypoint in",
			"an AuthorizationPolicy with a selector that matches the pod: ztunnel enforces it, and sees the waypoint as the client; a PeerAuthentication"
	case TLSName:
		return "the certificate of " + endpoint + " is for another name: " + f.said("it does not fit"), "tls in " + rule + ": sni and subjectAltNames"
	case TLSCertificate:
		return "the certificate of " + endpoint + " is not accepted: " + f.said("it is not trusted"), "that certificate; tls in " + rule + ": caCertificates"
	}
	return "TLS with " + endpoint + " failed: " + f.said("no handshake"), "does port " + port + " speak TLS? tls in " + rule + ": mode and client certificate"
}

func (f *Failure) ofAnswer() (reason, lookAt string) {
	endpoint := f.Endpoint.String()
	log := "the log of " + f.Endpoint.name()
	switch f.Cause {
	case RouteTimeout, TryTimeout:
		what := endpoint + " has not answered"
		if f.Endpoint == (Endpoint{}) {
			what = "there was no endpoint to answer"
		}
		if f.Begun {
			what = endpoint + " has not finished its answer"
		}
		return what + f.within() + f.setting(), "why it takes so long: " + log + "; " + f.or("the timeout", f.Setting) + f.where()
	case IdleTimeout:
		return "nothing came from the client or " + endpoint + f.within() + f.setting(), log + "; " + f.or("the timeout", f.Setting) + f.where()
	case DurationLimit:
		return "it was not over" + f.within() + f.setting(), f.or("the limit", f.Setting) + f.where()
	case NoAnswer:
		gaveUp := "the client gave up after " + round(f.After)
		switch {
		case f.Endpoint == (Endpoint{}):
			return gaveUp + ", before the request was sent to an endpoint", "what the waypoint asks before that: external authorization, rate limits, keys of tokens; the client's own timeout"
		case !f.Sent:
			return gaveUp + ", while the waypoint connected to " + endpoint, "does " + f.Endpoint.name() + " still exist, and its node? Does a NetworkPolicy keep the waypoint from it?"
		}
		return gaveUp + ", and " + endpoint + " had not answered", "why it takes so long: " + log + "; the client's own timeout"
	case WrongProtocol:
		return f.wrongProtocol()
	case EndpointReset:
		if f.Session {
			return endpoint + " broke the connection off after " + round(f.After), log + ", and its restarts: has the application crashed?"
		}
		lookAt = log + ", and its restarts: has the application crashed?"
		if f.Protocol != "" {
			lookAt += " It has never answered here: does it speak " + f.Protocol + ", as " + f.portName() + " says?"
		}
		return endpoint + " ended the connection instead of an answer", lookAt
	case CutOff:
		return endpoint + " ended the connection in the middle of its answer", log + ", and its restarts: has the application crashed?"
	case BadAnswer:
		return endpoint + " gave an answer that is no valid HTTP: " + f.said("it breaks the rules"),
			"does the port speak HTTP? name and appProtocol of the port in " + f.Service.name() + "; " + log
	}
	return "the application in " + endpoint + " answered with " + f.answer(), log
}

// portName is what decides in which protocol an application is spoken to.
func (f *Failure) portName() string {
	port := "the port"
	if f.Service.Port != 0 {
		port = "port " + strconv.Itoa(int(f.Service.Port))
	}
	return "name or appProtocol of " + port + " in " + f.Service.name()
}

func (f *Failure) wrongProtocol() (reason, lookAt string) {
	speaks, declare := "no "+f.Protocol, "http if the application speaks HTTP/1.1, and else as tcp"
	switch f.Speaks {
	case "TLS":
		speaks, declare = "TLS", "https; a DestinationRule with tls.mode SIMPLE lets the waypoint speak TLS to it, and read the requests"
	case "HTTP/1.1":
		speaks, declare = "HTTP/1.1", "http"
	}
	return f.Endpoint.String() + " speaks " + speaks + ", and " + f.Service.String() + " is declared as " + f.Protocol, f.portName() + ": it has to be declared as " + declare
}

// answer is the application's status.
func (f *Failure) answer() string {
	if f.Said != "" { // of gRPC
		return f.Said
	}
	return "status " + strconv.Itoa(f.Status) + " itself"
}

const virtualService = "VirtualService"

func (f *Failure) rule() string {
	if f.Rule.Name == "" {
		return ""
	}
	return f.Rule.String()
}

// rules are all objects none of whose rules matches.
func (f *Failure) rules() string {
	names := []string{f.Rule.String()}
	for _, o := range f.Others {
		names = append(names, o.String())
	}
	return strings.Join(names, " and ")
}

func (f *Failure) pool() string {
	if f.Pool.Name != "" {
		return f.Pool.String()
	}
	return "the DestinationRule for " + f.or("its host", f.Service.Host)
}

func (f *Failure) said(otherwise string) string { return f.or(otherwise, f.Said) }

func (f *Failure) or(otherwise, text string) string {
	if text == "" {
		return otherwise
	}
	return text
}

func (f *Failure) within() string {
	if f.Limit == 0 {
		return ""
	}
	return " within " + f.Limit.String()
}

func (f *Failure) atMost() string {
	if f.Most == 0 {
		return ""
	}
	return " (" + strconv.FormatUint(uint64(f.Most), 10) + ")"
}

func (f *Failure) setting() string {
	if f.Setting == "" {
		return ""
	}
	return " (" + f.Setting + f.where() + ")"
}

// where says which object has the setting.
func (f *Failure) where() string {
	switch {
	case strings.HasPrefix(f.Setting, "connectionPool."):
		return " in " + f.pool()
	case strings.Contains(f.Setting, "_"): // a field of Envoy's
		return ", by an EnvoyFilter or ProxyConfig"
	case strings.Contains(f.Setting, " "): // it says so itself
		return ""
	case f.Setting == "grpc-timeout":
		return ", a header of the client's"
	case f.Rule.Name != "":
		return " in " + f.rule()
	}
	return ""
}

// most is how many things a sentence lists.
const most = 5

func list(all []string) string {
	if len(all) > most {
		all = append(all[:most:most], "and more")
	}
	return strings.Join(all, ", ")
}

// round leaves out digits that nobody reads.
func round(d time.Duration) string {
	switch {
	case d >= 10*time.Second:
		return d.Round(time.Second).String()
	case d >= time.Second:
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Millisecond).String()
}
