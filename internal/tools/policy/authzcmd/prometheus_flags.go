package authzcmd

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/spf13/cobra"
	"golang.org/x/net/http/httpguts"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/observe"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// prometheusFlags holds the flags of the commands that query Prometheus.
type prometheusFlags struct {
	url, tokenFile, caFile string
	headers, selectors     []string
	queryStep              model.Duration
}

// queryTimeout is the HTTP timeout for a Prometheus query. It exceeds
// Prometheus's own default of two minutes, so that the server reports a slow
// query first and the query can be split.
const queryTimeout = 3 * time.Minute

func (p *prometheusFlags) register(c *cobra.Command) {
	// A step of 15 minutes covers many scrapes, so a restart of Prometheus does
	// not appear as a gap.
	p.queryStep = model.Duration(15 * time.Minute)
	f := c.Flags()
	f.StringVar(&p.url, "prometheus", "",
		"URL of a Prometheus-compatible server, such as http://localhost:9090 (required)")
	f.StringVar(&p.tokenFile, "bearer-token-file", "", "file with a bearer token for the server")
	f.StringVar(&p.caFile, "ca-file", "",
		"PEM file with the CA certificates that verify the server (default: the system's)")
	f.StringArrayVar(&p.headers, "header", nil, "header to send to the server, such as 'X-Scope-OrgID: team-a' (repeatable)")
	f.StringArrayVar(&p.selectors, "selector", nil, "read only series with these labels, such as cluster=production (repeatable)")
	f.Var(&p.queryStep, "step", "query resolution; an interval of this length without samples counts as a gap in the metrics")
}

// readCallHistory queries Prometheus for the calls to the given namespaces, or to
// all if there are none. since is how far back to look. Progress is printed to
// standard error.
func (p *prometheusFlags) readCallHistory(
	cmd *cobra.Command, namespaces []string, since model.Duration,
) (*observe.CallHistory, error) {
	server, err := p.newClient()
	if err != nil {
		return nil, err
	}
	defer server.Client.CloseIdleConnections()
	selector, err := observe.ParseSelector(p.selectors)
	if err != nil {
		return nil, fmt.Errorf("--selector: %w", err)
	}
	lastPercent := 0
	return observe.ReadCallHistory(cmd.Context(), server, observe.HistoryOptions{
		Namespaces:     namespaces,
		Now:            time.Now(),
		LookbackPeriod: time.Duration(since),
		QueryStep:      time.Duration(p.queryStep),
		Selector:       selector,
		OnProgress: func(percent int) {
			if percent < 100 && percent >= lastPercent+20 {
				lastPercent = percent
				fmt.Fprintf(cmd.ErrOrStderr(), "reading metrics: %d%%\n", percent)
			}
		},
	})
}

func (p *prometheusFlags) newClient() (*observe.Prometheus, error) {
	u, err := url.Parse(p.url)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		// The error omits the URL because it may contain a password.
		return nil, errors.New("--prometheus must be an http or https URL, such as http://localhost:9090")
	}
	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), "/api/v1")
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true}
	server := &observe.Prometheus{URL: u, Client: &http.Client{Transport: transport, Timeout: queryTimeout}}
	server.Header = http.Header{}
	for _, text := range p.headers {
		name, value, found := strings.Cut(text, ":")
		if !found || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			// The error omits the header because it may contain a credential.
			return nil, errors.New("--header must have the form 'Name: value'")
		}
		server.Header.Add(name, strings.TrimSpace(value))
	}
	if p.tokenFile != "" {
		text, err := readCredential(p.tokenFile)
		if err != nil {
			return nil, fmt.Errorf("--bearer-token-file: %w", err)
		}
		server.Token = strings.TrimSpace(string(text))
		if server.Token == "" ||
			strings.ContainsAny(server.Token, " \r\n") {
			return nil, fmt.Errorf("--bearer-token-file: %s must contain only the token", p.tokenFile)
		}
	}
	if p.caFile != "" {
		text, err := readCredential(p.caFile)
		if err != nil {
			return nil, fmt.Errorf("--ca-file: %w", err)
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("--ca-file: %s contains no PEM certificate", p.caFile)
		}
	}
	return server, nil
}

// readCredential reads a file that is encoded in UTF-8, or in UTF-16 with a
// byte order mark, and returns its contents as UTF-8.
func readCredential(name string) ([]byte, error) {
	raw, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	return text, err
}

// writeIncompleteMetricsWarnings prints the reasons why the traffic that
// Prometheus recorded during the given period may be incomplete: query warnings
// and gaps in the metrics.
func writeIncompleteMetricsWarnings(w io.Writer, window traffic.ObservationWindow) {
	fmt.Fprintln(w, `note: a caller whose only request is still open, such as a gRPC stream or a WebSocket, may be missing; `+
		`"waypoint authz ready" finds it at a gowaypoint`)
	for _, warning := range window.Warnings {
		fmt.Fprintf(w, "warning: callers may be missing because Prometheus warned %q\n", warning)
	}
	for i, gap := range window.PeriodsWithoutMetrics {
		if i == maxListedItems {
			fmt.Fprintf(w, "warning: the metrics have %s\n",
				plural.Count(len(window.PeriodsWithoutMetrics)-i, "more gap", "more gaps"))
			break
		}
		fmt.Fprintf(w, "warning: Prometheus has no metrics from %s\n", gap)
	}
}
