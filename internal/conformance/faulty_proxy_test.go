package conformance

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// TestMatrixFindsFaultyProxies runs parts of the matrix against proxies that have
// the right rules, but apply them wrongly.
func TestMatrixFindsFaultyProxies(t *testing.T) {
	faults := map[string][]string{
		"allow-principals":   {"skips HTTP/2", "skips gRPC", "skips upgrades", "keeps the first identity"},
		"allow-paths":        {"keeps an HTTP/1.1 decision", "keeps an HTTP/2.0 decision"},
		"open no-rules":      {"keeps the first Service"},
		"default-deny":       {"skips requests with a body"},
		"deny-hosts":         {"strips the port"},
		"deny-normalization": {"decodes the path", "keeps the fragment"},
		"deny-headers-when":  {"reads the first line"},
		"jwt":                {"ignores the signature", "ignores the expiry", "requires a token"},
		"tcp-precedence":     {"skips TCP"},
	}
	set, all := planFor(t, installedMatrix(istio.Newest), Options{ProbeServices: []string{"Service/shop/conformance-*"}})
	t.Run("plan", func(t *testing.T) { checkWholeMatrix(t, all) })
	for names, list := range faults {
		plan := &TestRequestPlan{}
		chains := map[netip.Addr]authz.Chain{}
		for _, r := range all.Requests {
			if slices.Contains(strings.Fields(names), strings.TrimPrefix(r.Service, "Service/shop/conformance-")) {
				plan.Requests = append(plan.Requests, r)
				target := testutil.Must(waypointTarget(set, r.Service, "shop/waypoint", istio.Newest)).Target
				target.TCP = r.Query.IsTCPConnection
				rules := testutil.Must(istio.Compile(set.PoliciesFor(&target), target))
				chains[r.ServiceAddr.Addr()] = testutil.Must(rules.Chain())
			}
		}
		for _, fault := range append(list, "none") {
			t.Run(names+"/"+fault, func(t *testing.T) {
				client := clientOf(t, &faultyProxy{fault: fault, chains: chains, keys: all.matrix.keys})
				results, err := Run(t.Context(), plan, client, 1e6)
				testutil.NoError(t, err)
				if fault != "none" && Count(results, OutcomeMismatch) == 0 {
					t.Errorf("none of %d requests differs", len(results))
				}
				for _, r := range results {
					if fault == "none" && r.Outcome != OutcomeAsExpected {
						t.Errorf("%s: %s: %s", r.Description, r.Outcome, r.Explanation)
					}
				}
			})
		}
	}
}

// clientOf starts a waypoint whose tunnels handler serves, and returns its client.
func clientOf(t *testing.T, handler http.Handler) *Client {
	ca := testpki.NewCA("mesh")
	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{
		Certificates: []tls.Certificate{ca.Issue(testpki.WorkloadTemplate("spiffe://cluster.local/ns/shop/sa/waypoint")).TLS()},
		ClientAuth:   tls.RequireAnyClientCert,
	}
	server.StartTLS()
	t.Cleanup(server.Close)
	issuer := &FileIssuer{testutil.Must(tls.X509KeyPair(ca.PEM(), ca.KeyPEM())), ca.Pool()}
	return &Client{WaypointAddr: server.Listener.Addr().String(), Issuer: issuer}
}

// A faultyProxy is a minimal waypoint with one fault. Its responses differ from
// Envoy's, as those of another implementation would.
type faultyProxy struct {
	fault  string
	chains map[netip.Addr]authz.Chain
	keys   *matrixKeys
	kept   sync.Map
}

// keep returns the first value that it got for key if p has the fault, and
// otherwise value.
func (p *faultyProxy) keep(fault string, key, value any) any {
	if p.fault == fault {
		value, _ = p.kept.LoadOrStore(key, value)
	}
	return value
}

func (p *faultyProxy) allows(q query.Query) bool {
	r, err := q.ToAuthzRequest(pathnorm.Base)
	return err == nil && p.chains[q.DestinationIP].Decide(r).Allowed
}

// ServeHTTP serves an HBONE tunnel.
func (p *faultyProxy) ServeHTTP(w http.ResponseWriter, connect *http.Request) {
	to := netip.MustParseAddrPort(connect.Host)
	q := query.Query{
		IsTCPConnection: to.Port() > detectedPort,
		ClientIdentity:  p.keep("keeps the first identity", to, connect.TLS.PeerCertificates[0].URIs[0].String()).(string),
		DestinationIP:   p.keep("keeps the first Service", connect.RemoteAddr, to.Addr()).(netip.Addr),
		Port:            to.Port(),
	}
	w.(http.Flusher).Flush()
	if q.IsTCPConnection {
		if p.fault != "skips TCP" && !p.allows(q) {
			panic(http.ErrAbortHandler)
		}
		_, _ = io.Copy(io.Discard, connect.Body)
		return
	}
	serveTunnel(w, connect, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		http.Error(w, "error", p.keep("keeps an "+r.Proto+" decision", connect, p.status(q, r)).(int))
	})
}

// serveTunnel passes the requests in an open HBONE tunnel to handler.
func serveTunnel(w http.ResponseWriter, connect *http.Request, handler http.HandlerFunc) {
	inner := httptest.NewUnstartedServer(handler)
	inner.Config.Protocols = new(http.Protocols)
	inner.Config.Protocols.SetHTTP1(true)
	inner.Config.Protocols.SetUnencryptedHTTP2(true)
	inner.Start()
	defer inner.Close()
	conn := testutil.Must(new(net.Dialer).DialContext(context.Background(), "tcp", inner.Listener.Addr().String()))
	go func() {
		_, _ = io.Copy(conn, connect.Body)
		_ = conn.Close()
	}()
	for buffer := make([]byte, 4096); ; {
		n, err := conn.Read(buffer)
		if err != nil {
			return
		}
		_, _ = w.Write(buffer[:n])
		w.(http.Flusher).Flush()
	}
}

func (p *faultyProxy) status(q query.Query, r *http.Request) int {
	q.Method = r.Method
	q.Host = r.Host
	q.Path = strings.TrimPrefix(r.RequestURI, "http://"+r.Host)
	for name, values := range r.Header {
		for i, v := range values {
			if i == 0 || p.fault != "reads the first line" {
				q.Headers = append(q.Headers, query.Header{Name: name, Value: v})
			}
		}
	}
	skip := false
	switch p.fault {
	case "skips HTTP/2":
		skip = r.ProtoMajor == 2
	case "skips gRPC":
		skip = r.Header.Get("Content-Type") == "application/grpc"
	case "skips upgrades":
		skip = r.Header.Get("Upgrade") != ""
	case "skips requests with a body":
		skip = r.ContentLength != 0
	case "strips the port":
		q.Host, _, _ = strings.Cut(q.Host, ":")
	case "decodes the path":
		q.Path = strings.ReplaceAll(q.Path, "%2f", "/")
	case "keeps the fragment":
		q.Path = strings.ReplaceAll(q.Path, "#", "%23")
	}
	token := cmp.Or(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), r.URL.Query().Get("access_token"))
	switch {
	case (token != "" || p.fault == "requires a token") && !p.accepts(token):
		return http.StatusUnauthorized
	case skip || p.allows(q):
		return http.StatusServiceUnavailable
	}
	return http.StatusForbidden
}

func (p *faultyProxy) accepts(token string) bool {
	signed, err := jose.ParseSignedCompact(token, []jose.SignatureAlgorithm{jose.RS256, jose.ES256})
	var claims struct {
		Iss      string
		Exp, Nbf int64
	}
	if err != nil || json.Unmarshal(signed.UnsafePayloadWithoutVerification(), &claims) != nil {
		return false
	}
	_, rsaErr := signed.Verify(p.keys.rsa.Public())
	_, ecdsaErr := signed.Verify(p.keys.ecdsa.Public())
	now := time.Now().Unix()
	return claims.Iss == matrixIssuer && claims.Nbf < now &&
		(rsaErr == nil || ecdsaErr == nil || p.fault == "ignores the signature") &&
		(claims.Exp == 0 || claims.Exp > now || p.fault == "ignores the expiry")
}
