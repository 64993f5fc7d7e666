package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// requestFlags holds the flags that describe the request to evaluate. They are
// the flags that [query.Query.CheckCommandArgs] generates.
type requestFlags struct {
	query.Query
	headers                           []string
	metadata                          []string
	token                             string
	sourceIP, remoteIP, destinationIP string
	sourceWarning                     string
}

func (r *requestFlags) register(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&r.ClientIdentity, "source", "",
		"client, as NAMESPACE/ACCOUNT, a workload such as deploy/web, "+
			"or an identity such as cluster.local/ns/shop/sa/web (default: a client without an identity)")
	f.StringVar(&r.Method, "method", "GET", "HTTP method")
	f.StringVar(&r.Path, "path", "/", "request path as the client sends it, including any query string")
	f.StringVar(&r.Host, "host", "", "Host header (:authority), including any port")
	f.StringVar(&r.Scheme, "scheme", "http", "request scheme: http or https")
	f.StringArrayVar(&r.headers, "header", nil, `request header as "name: value" (repeatable, even with the same name)`)
	f.StringVar(&r.token, "jwt", "", "JWT, its claims as JSON, or a file that contains either")
	f.Uint16Var(&r.Port, "port", 0, "Service port that the client connects to")
	f.StringVar(&r.sourceIP, "source-ip", "", "IP address of the client")
	f.StringVar(&r.remoteIP, "remote-ip", "", "original client IP (default: the last entry of the x-forwarded-for header, or else --source-ip)")
	f.BoolVar(&r.NotGateway, "not-gateway", false, "the client is not one of Istio's gateways, so gowaypoint trusts its --remote-ip only if it is listed")
	f.StringVar(&r.destinationIP, "destination-ip", "", "Service IP that the client connects to")
	f.StringVar(&r.ServerName, "sni", "", "TLS server name (SNI) that the client sends")
	f.StringArrayVar(&r.metadata, "metadata", nil, "Envoy filter metadata as FILTER=JSON, for experimental.envoy.filters conditions (repeatable)")
}

// httpOnlyFlagNames are the names of the flags that apply only to HTTP
// requests.
var httpOnlyFlagNames = []string{"method", "path", "host", "scheme", "header", "jwt"}

// parseRequest validates the flags and fills in r.Query. It does not parse the
// JWT, which happens during authentication.
func (r *requestFlags) parseRequest(c *cobra.Command, tcp bool) error {
	if err := rejectPlaceholders(c); err != nil {
		return err
	}
	var errs []error
	address := func(flag, text string, into *netip.Addr) {
		if text == "" {
			return
		}
		a, err := netip.ParseAddr(text)
		if err != nil {
			errs = append(errs, fmt.Errorf("invalid --%s %q: must be an IP address", flag, text))
		}
		*into = a
	}
	// "waypoint tap" prints the address of a client that has no identity.
	if _, err := netip.ParseAddr(r.ClientIdentity); err == nil && r.sourceIP == "" {
		r.sourceIP, r.ClientIdentity = r.ClientIdentity, r.sourceIP
	}
	address("source-ip", r.sourceIP, &r.SourceIP)
	address("remote-ip", r.remoteIP, &r.RemoteIP)
	address("destination-ip", r.destinationIP, &r.DestinationIP)
	for _, line := range r.headers {
		if err := r.parseHeader(line); err != nil {
			errs = append(errs, err)
		}
	}
	for _, text := range r.metadata {
		if err := r.parseMetadata(text); err != nil {
			errs = append(errs, err)
		}
	}
	if !strings.HasPrefix(r.Path, "/") && r.Path != "*" && r.Method != "CONNECT" {
		errs = append(errs, invalidPathError(r.Path))
	}
	if tcp {
		for _, flag := range httpOnlyFlagNames {
			if c.Flags().Changed(flag) {
				errs = append(errs,
					fmt.Errorf("--%s cannot be used with --tcp because it applies only to HTTP requests", flag))
			}
		}
	}
	return errors.Join(errs...)
}

// invalidPathError returns the error for a --path that does not start with a
// slash. The error suggests the flags that the user probably meant.
func invalidPathError(path string) error {
	if u, err := url.Parse(path); err == nil && u.Host != "" {
		return fmt.Errorf("invalid --path %q: must not be a full URL; use --host %s --path %s", path, u.Host,
			cmp.Or(u.RequestURI(), "/"))
	}
	return fmt.Errorf("invalid --path %q: must start with a slash; use --path /%s", path, path)
}

// requestWarnings returns warnings about a --source or --host value that is
// probably a mistake. The request is still evaluated with these values.
func (r *requestFlags) requestWarnings() []string {
	var out []string
	if r.sourceWarning != "" {
		out = append(out, "--source "+r.sourceWarning)
	}
	if r.AtGateway && r.ForwardedFor().IsValid() && !r.RemoteIP.IsValid() {
		out = append(out, "a gateway trusts x-forwarded-for only if numTrustedProxies is set; in that case, pass the client's address as --remote-ip")
	}
	if _, ok := istioname.ParsePrincipal(r.ClientIdentity); !ok && r.ClientIdentity != "" {
		out = append(out,
			fmt.Sprintf("--source %s is not a workload identity; expected NAMESPACE/ACCOUNT or an identity such as cluster.local/ns/shop/sa/web",
				r.ClientIdentity))
	}
	if strings.ContainsAny(r.Host, "/ ") {
		out = append(out, fmt.Sprintf("--host %s is not a valid host; expected a hostname or IP address with an optional port", r.Host))
	}
	return out
}

func (r *requestFlags) parseHeader(line string) error {
	name, value, ok := strings.Cut(strings.TrimPrefix(line, ":"), ":")
	if !ok || strings.TrimSpace(name) == "" {
		return fmt.Errorf(`invalid --header %q: expected "name: value"`, line)
	}
	name = strings.ToLower(strings.TrimSpace(name))
	value = strings.TrimSpace(value)
	pseudo := strings.HasPrefix(line, ":")
	switch {
	case name == "host" || (pseudo && name == "authority"):
		if r.Host != "" && r.Host != value {
			return fmt.Errorf("--header sets a second host, %q; a request can have only one", value)
		}
		r.Host = value
	case pseudo:
		return fmt.Errorf("--header cannot set the pseudo-header :%s; use --%s", name, name)
	default:
		r.Headers = append(r.Headers, query.Header{Name: name, Value: value})
	}
	return nil
}

func (r *requestFlags) parseMetadata(text string) error {
	filter, value, ok := strings.Cut(text, "=")
	object, err := jwtsim.DecodeJSONObject(value)
	if !ok || err != nil {
		return fmt.Errorf("invalid --metadata %q: expected FILTER={…} with a JSON object", text)
	}
	if r.Metadata == nil {
		r.Metadata = map[string]map[string]any{}
	}
	r.Metadata[filter] = object
	return nil
}

// resolveClient replaces the value of --source with the client's identity.
func (ch *checker) resolveClient(c *cobra.Command) error {
	source := ch.request.ClientIdentity
	namespaces := []string{ch.input.namespace}
	if !c.Flags().Changed("namespace") {
		for _, target := range parseTargetFlag(ch.proxy.TargetName, ch.input.namespace) {
			namespaces = append(namespaces, target.Namespace)
		}
	}
	client, err := ch.manifests.ResolveClient(source, namespaces...)
	if err != nil {
		return fmt.Errorf("invalid --source %q: %w", source, err)
	}
	if client.Workload != "" {
		ch.clientWorkload = client.Workload
		ch.clientName = source[strings.LastIndexByte(source, '/')+1:]
	}
	ch.request.ClientIdentity = client.Identity
	ch.request.sourceWarning = client.Warning
	// Other issuers use other paths, but every identity has a trust domain and a path.
	id := ch.request.ClientIdentity
	domain, path, _ := strings.Cut(id, "/")
	if id != "" && !strings.Contains(path, "/") && (path == "" || !strings.Contains(domain, ".")) {
		return fmt.Errorf("invalid --source %q: must be NAMESPACE/ACCOUNT, a workload such as deploy/web, "+
			"or an identity such as spiffe://cluster.local/ns/shop/sa/web", source)
	}
	return nil
}

// rejectPlaceholders returns an error for each flag with a value that the proxy did
// not keep. A decision about the placeholder could contradict the proxy's.
func rejectPlaceholders(c *cobra.Command) error {
	var errs []error
	for _, name := range append([]string{"sni", "metadata"}, httpOnlyFlagNames...) {
		if f := c.Flags().Lookup(name); f != nil && strings.Contains(f.Value.String(), redact.Placeholder) {
			errs = append(errs, fmt.Errorf("--%s has a value that the proxy did not keep: replace %s with what the client sent",
				name, redact.Placeholder))
		}
	}
	return errors.Join(errs...)
}
